import { History } from "lucide-preact";
import { Card, Empty, formatEnum, Loaded, Message, Pager, Time, TONE_ICONS, usePaged } from "../../kit";
import { SEVERITY_TONES } from "./health";

export function Events() {
  const events = usePaged("/events", { query: { limit: 6 } });
  return (
    <Card title="Recent events" flush>
      <Loaded resource={events}>
        {({ items }) =>
          items.length === 0 ? (
            <Empty icon={History} title="No events yet">
              Failures, repairs and other changes to the cluster appear here.
            </Empty>
          ) : (
            <ol class="events">
              {items.map((event) => {
                const tone = SEVERITY_TONES[event.severity];
                const Icon = TONE_ICONS[tone];
                return (
                  <li key={event.id} class={`tone-${tone}`}>
                    <Icon class="toned" role="img" aria-label={formatEnum(event.severity)} />
                    <Message text={event.message} />
                    <small>
                      <Time value={event.time} />
                    </small>
                  </li>
                );
              })}
            </ol>
          )
        }
      </Loaded>
      <Pager list={events} />
    </Card>
  );
}
