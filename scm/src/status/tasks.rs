//! Lists the background tasks from the roles' activity reports.

use ozone_common::{Error, Result};
use ozone_proto::scm::v1::{ListTasks, ReportActivity, RoleTask, TaskList, TaskState, TaskStatus};
use ozone_rpc::background::{TASKS_MAX, TEXT_MAX};

use crate::scm::Scm;

/// LIMIT: the tasks in one response.
const LISTED_MAX: usize = 2000;

pub(super) fn check(report: &ReportActivity) -> Result<()> {
    let is_bounded = |task: &TaskStatus| {
        [&task.name, &task.subject, &task.progress, &task.last_error].iter().all(|text| text.len() <= TEXT_MAX)
    };
    if report.tasks.len() > TASKS_MAX || !report.tasks.iter().all(is_bounded) {
        return Err(Error::invalid("the activity report has too many tasks, or a text of one is too long"));
    }
    Ok(())
}

/// Returns the requested tasks, the failing ones first.
pub(crate) fn list(scm: &Scm, request: &ListTasks) -> TaskList {
    let reports = scm.observations.activity.lock();
    let mut tasks = Vec::new();
    for (host, report) in reports.by_process(scm.env.clock.boot()) {
        let is_requested = (request.host.is_empty() || request.host.eq_ignore_ascii_case(host))
            && (request.service.is_empty() || request.service == report.service);
        if is_requested {
            tasks.extend(report.tasks.iter().map(|task| (host, report, task)));
        }
    }
    tasks.sort_by_key(|(_, _, task)| task.state() != TaskState::Failing);
    let describe = |(host, report, task): &(&str, &ReportActivity, &TaskStatus)| RoleTask {
        host: (*host).to_owned(),
        service: report.service.clone(),
        address: report.host.as_ref().map(|host| host.address.clone()).unwrap_or_default(),
        status: Some((*task).clone()),
    };
    TaskList { tasks: tasks.iter().take(LISTED_MAX).map(describe).collect(), total: tasks.len() as u64 }
}
