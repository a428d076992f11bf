// The start page of an admin: what does the cluster survive, what needs a person, how full and how busy is the cluster.

import { Loaded, Page, useGet } from "../../kit";
import { CapacityTrend, Traffic } from "./charts";
import { Events } from "./events";
import { Figures } from "./figures";
import { Health, Work } from "./health";
import { Sites } from "./sites";
import { UsedSpace } from "./space";
import "./overview.css";

export function OverviewPage() {
  const status = useGet("/status", {}, { every: 2000 });
  return (
    <Page title="Overview">
      <Loaded resource={status}>
        {(current) => (
          <>
            <Health status={current} isStale={status.error !== undefined} />
            <Work status={current} />
            <Figures status={current} />
            <UsedSpace status={current} />
            <Sites sites={current.sites} />
          </>
        )}
      </Loaded>
      <Traffic />
      <div class="columns">
        <CapacityTrend fullInDays={status.data?.capacity?.fullInDays} />
        <Events />
      </div>
    </Page>
  );
}
