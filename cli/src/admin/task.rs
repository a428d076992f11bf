//! `ozone admin task`: shows the background tasks of all roles.

use anyhow::{Result, ensure};
use clap::Subcommand;
use ozone_client::proto::scm::v1::ListTasks;
use ozone_console::status::{BackgroundTask, BackgroundTasks};

use crate::connect::{ClusterArgs, Manager};
use crate::render::{self, Column, Output};

/// The subcommands of `ozone admin task`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// List each task's state, progress, last success and last error, the failing tasks first
    List {
        /// List only the tasks on the host of this name
        #[arg(long, value_name = "NAME")]
        host: Option<String>,
        /// List only the tasks of this role
        #[arg(long, value_parser = ["om", "scm", "datanode", "s3", "fs"])]
        role: Option<String>,
    },
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let Self::List { host, role } = self;
        cluster.run(Manager::Scm, None, async |connection| {
            let request = ListTasks { host: host.clone().unwrap_or_default(), service: role.unwrap_or_default() };
            let list =
                BackgroundTasks::from(connection.client.scm()?.list_tasks(&connection.context(), request).await?);
            ensure!(
                host.is_none() || list.total != 0,
                "no such role runs on that host; `ozone admin host list` shows the hosts and their roles"
            );
            Ok(output.show(&list, || describe(&list))?)
        })
    }
}

fn title(task: &BackgroundTask) -> String {
    let subject = task.subject.as_ref().map(|subject| format!(" ({subject})")).unwrap_or_default();
    render::name(format!("{}{subject}", task.name).as_bytes())
}

fn describe(list: &BackgroundTasks) -> String {
    let or_dash = |text: &Option<String>| render::name(text.as_deref().unwrap_or("-").as_bytes());
    let row = |task: &BackgroundTask| {
        let host = render::name(task.host.as_bytes());
        let success = or_dash(&task.last_success_at);
        vec![host, task.role.clone(), title(task), task.state.clone(), success, or_dash(&task.progress)]
    };
    let columns = ["HOST", "ROLE", "TASK", "STATE", "LAST SUCCESS", "PROGRESS"].map(Column::Text);
    let mut lines = vec![render::table(&columns, list.tasks.iter().map(row)).trim_end().to_owned()];
    for task in list.tasks.iter().filter(|task| task.last_error.is_some()) {
        let host = render::name(task.host.as_bytes());
        let time = or_dash(&task.last_error_at);
        lines.push(format!(
            "{host} {}: {} last failed at {time}: {}",
            task.role,
            title(task),
            or_dash(&task.last_error)
        ));
    }
    if list.total > list.tasks.len() as u64 {
        lines.push(format!("These are {} of {} tasks; use --host or --role.", list.tasks.len(), list.total));
    }
    lines.join("\n")
}
