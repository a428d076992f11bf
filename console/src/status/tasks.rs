//! The background tasks, as `ozone admin task list` and the console show them.

use ozone_client::proto::scm::v1::{self as scm, TaskState};
use ozone_common::time::Utc;
use serde::Serialize;
use utoipa::ToSchema;

/// The background tasks of the running roles.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackgroundTasks {
    /// At most 2,000 tasks, the failing ones first.
    pub tasks: Vec<BackgroundTask>,
    /// The number of tasks, including those that are not listed.
    pub total: u64,
}

/// A background task of one role. Its counts begin when the role starts.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackgroundTask {
    /// The name of the role's host.
    pub host: String,
    /// `om`, `scm`, `datanode`, `s3` or `fs`.
    pub role: String,
    /// The role's address, which tells the OMs or SCMs of one host apart.
    pub address: String,
    /// What the task does.
    pub name: String,
    /// The disk or the target of one of several tasks with this name.
    #[schema(required = true)]
    pub subject: Option<String>,
    /// `IDLE`, `RUNNING`, `STANDBY`, `FAILING`, or `STUCK` after five minutes of failures.
    pub state: String,
    /// The work that is left, if the task can tell.
    #[schema(required = true)]
    pub progress: Option<String>,
    /// The steps that have succeeded.
    pub steps: u64,
    /// The steps that have failed.
    pub failures: u64,
    /// When a step last succeeded.
    #[schema(required = true)]
    pub last_success_at: Option<String>,
    /// The last error, even if a step has succeeded since.
    #[schema(required = true)]
    pub last_error: Option<String>,
    /// When that error occurred.
    #[schema(required = true)]
    pub last_error_at: Option<String>,
}

impl From<scm::TaskList> for BackgroundTasks {
    fn from(list: scm::TaskList) -> Self {
        Self { tasks: list.tasks.into_iter().map(BackgroundTask::from).collect(), total: list.total }
    }
}

impl From<scm::RoleTask> for BackgroundTask {
    fn from(scm::RoleTask { host, service, address, status }: scm::RoleTask) -> Self {
        let task = status.unwrap_or_default();
        let state = match task.state() {
            TaskState::Idle => "IDLE",
            TaskState::Running => "RUNNING",
            TaskState::Standby => "STANDBY",
            TaskState::Failing if task.is_stuck => "STUCK",
            TaskState::Failing => "FAILING",
        };
        let text = |text: String| Some(text).filter(|text| !text.is_empty());
        let time = |ms: u64| (ms != 0).then(|| Utc::from_ms(ms).to_string());
        Self {
            host,
            role: service,
            address,
            name: task.name,
            subject: text(task.subject),
            state: state.to_owned(),
            progress: text(task.progress),
            steps: task.steps,
            failures: task.failures,
            last_success_at: time(task.last_success_ms),
            last_error: text(task.last_error),
            last_error_at: time(task.last_error_ms),
        }
    }
}
