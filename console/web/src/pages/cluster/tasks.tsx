// The background tasks of all roles.

import { Badge, Card, Empty, formatCount, formatEnum, Loaded, Message, Name, Notice, Page, Table } from "../../kit";
import { SearchBox, Time, useGet, useQuery, type Schema, type Tone } from "../../kit";

const TONES: Record<string, Tone> = { RUNNING: "info", FAILING: "warning", STUCK: "danger" };

function title({ name, subject }: Schema["BackgroundTask"]): string {
  return subject ? `${name}: ${subject}` : name;
}

export function TasksPage() {
  const [host, setHost] = useQuery("host");
  const list = useGet("/tasks", { query: { host } });
  return (
    <Page title="Tasks" description="The work that each role does in the background. Failing tasks come first.">
      <SearchBox label="Host name" value={host} onChange={setHost} />
      <Loaded resource={list}>
        {({ tasks, total }) => (
          <>
            {total > tasks.length && (
              <Notice>
                These are {formatCount(tasks.length)} of {formatCount(total)} tasks. Name a host to see all of its own.
              </Notice>
            )}
            <Card flush>
              <Table
                label="Background tasks"
                rows={tasks}
                rowKey={(task) => `${task.host} ${task.role} ${task.address} ${title(task)}`}
                empty={<Empty title="No tasks">No running role on such a host has reported any.</Empty>}
                columns={[
                  { header: "Host", cell: (task) => <Name value={task.host} /> },
                  { header: "Role", cell: (task) => task.role },
                  { header: "Task", cell: (task) => <Name value={title(task)} /> },
                  {
                    header: "State",
                    cell: ({ state }) => <Badge tone={TONES[state] ?? "neutral"}>{formatEnum(state)}</Badge>,
                  },
                  { header: "Progress", hideOnPhone: true, cell: (task) => task.progress ?? "–" },
                  { header: "Last success", hideOnPhone: true, cell: (task) => <Time value={task.lastSuccessAt} /> },
                  {
                    header: "Last error",
                    cell: ({ lastError, lastErrorAt }) =>
                      lastError ? (
                        <>
                          <Time value={lastErrorAt} />: <Message text={lastError} />
                        </>
                      ) : (
                        "–"
                      ),
                  },
                ]}
              />
            </Card>
          </>
        )}
      </Loaded>
    </Page>
  );
}
