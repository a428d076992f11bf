#!/usr/bin/env python3
"""Generates the Grafana dashboards in packaging/monitoring/dashboards, in Grafana's classic JSON model.

The queries here omit the dashboard's variables: every metric gets a matcher for them, and `[]` becomes Grafana's rate
interval. With --check, the script fails if a file is out of date.
"""

import argparse
import json
import re
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = dict[str, Any]

DIRECTORY = Path(__file__).resolve().parent.parent / "packaging/monitoring/dashboards"
DATASOURCE = {"type": "prometheus", "uid": "${datasource}"}
GRID_WIDTH = 24
# A metric's name and its matchers. Text in quotes is matched first, so that it stays unchanged.
SELECTOR = re.compile(r'"[^"]*"|\b((?:ozone|process)_\w+|up|ALERTS)\b(?:\{([^}]*)\})?')
OZONE_JOBS = 'job=~".*ozone.*"'
DAY = 86400


@dataclass
class Panel:
    """A panel, with its queries by legend, and the fields of the model that depend on its type."""

    title: str
    queries: dict[str, str]
    height: int
    model: Json
    instant: bool = False


def thresholds(base: str, steps: dict[float, str]) -> Json:
    """Returns the colors of a value: `base` below the first step, and each step's color from its value on."""
    colors = [{"color": base, "value": None}, *({"color": color, "value": value} for value, color in steps.items())]
    return {"mode": "absolute", "steps": colors}


PLAIN = thresholds("text", {})
WARNING = thresholds("green", {1: "orange"})
CRITICAL = thresholds("green", {1: "red"})
FULLNESS = thresholds("green", {0.85: "orange", 0.95: "red"})
REDUCE = {"calcs": ["lastNotNull"], "fields": "", "values": False}


def stat(title: str, query: str, unit: str = "short", colors: Json = PLAIN) -> Panel:
    """Returns a panel with one current value."""
    defaults = {"unit": unit, "color": {"mode": "thresholds"}, "thresholds": colors}
    options = {"reduceOptions": REDUCE, "colorMode": "value", "graphMode": "none", "textMode": "value"}
    model = {"type": "stat", "fieldConfig": {"defaults": defaults, "overrides": []}, "options": options}
    return Panel(title, {title: query}, 4, model, instant=True)


def chart(title: str, unit: str, queries: dict[str, str]) -> Panel:
    """Returns a panel with lines over time."""
    custom = {"drawStyle": "line", "lineWidth": 1, "fillOpacity": 10, "showPoints": "never", "axisSoftMin": 0}
    defaults = {"unit": unit, "color": {"mode": "palette-classic"}, "custom": custom}
    legend = {"showLegend": True, "displayMode": "list", "placement": "bottom", "calcs": []}
    options = {"legend": legend, "tooltip": {"mode": "multi", "sort": "desc"}}
    model = {"type": "timeseries", "fieldConfig": {"defaults": defaults, "overrides": []}, "options": options}
    return Panel(title, queries, 8, model)


def ranking(title: str, unit: str, legend: str, query: str) -> Panel:
    """Returns a panel with a bar for each of the ten highest current values."""
    defaults = {"unit": unit, "min": 0, "color": {"mode": "thresholds"}, "thresholds": thresholds("blue", {})}
    if unit == "percentunit":
        defaults |= {"max": 1, "thresholds": FULLNESS}
    options = {"reduceOptions": REDUCE, "orientation": "horizontal", "displayMode": "basic", "showUnfilled": True}
    model = {"type": "bargauge", "fieldConfig": {"defaults": defaults, "overrides": []}, "options": options}
    return Panel(title, {legend: f"sort_desc(topk(10, {query}))"}, 9, model, instant=True)


def rate(metric: str, by: str = "") -> str:
    """Returns the query for a counter's total rate per second."""
    return f"sum by ({by}) (rate({metric}[]))" if by else f"sum(rate({metric}[]))"


def quantile(share: float, histogram: str, by: str = "") -> str:
    """Returns the query for a quantile of the series that had samples."""
    return f"histogram_quantile({share}, {rate(f'{histogram}_bucket', f'le, {by}' if by else 'le')}) >= 0"


def latency(title: str, histogram: str) -> Panel:
    """Returns a panel with the median and the 99th percentile of a histogram."""
    return chart(title, "s", {"median": quantile(0.5, histogram), "99th percentile": quantile(0.99, histogram)})


def p99(title: str, histogram: str, *labels: str) -> Panel:
    """Returns a panel with the 99th percentile of a histogram for each value of the labels."""
    legend = " ".join(f"{{{{{label}}}}}" for label in labels)
    return chart(f"{title}, 99th percentile", "s", {legend: quantile(0.99, histogram, ", ".join(labels))})


def resources(marker: str) -> list[Panel]:
    """Returns the panels for the processes that serve the metrics `marker`."""
    only = f"and on (job, instance) ({marker})"
    return [
        chart("CPU cores", "short", {"{{instance}}": f"rate(process_cpu_seconds_total[]) {only}"}),
        chart("Resident memory", "bytes", {"{{instance}}": f"process_resident_memory_bytes {only}"}),
        chart("File descriptors in use", "percentunit", {"{{instance}}": f"process_open_fds / process_max_fds {only}"}),
    ]


# A section is a title and lines of panels. The panels of a line share its width.
Sections = dict[str, list[list[Panel]]]

FIRING = 'ALERTS{alertname=~"Ozone.*", alertstate="firing"}'
NO_ALERTS = 'label_replace(vector(0), "alertname", "none", "", "")'
ON_SCM_LEADER = 'and on (job, instance) ozone_consensus_leader{group="scm"} == 1'
OVERVIEW: Sections = {
    "Health": [
        [
            stat("Firing alerts", f"count({FIRING}) or vector(0)", colors=WARNING),
            stat("Missing containers", "max(ozone_scm_containers_missing)", colors=CRITICAL),
            stat("Under-replicated", 'max(ozone_scm_containers{health="UNDER_REPLICATED"})', colors=WARNING),
            stat("Waiting for repair", "max(ozone_scm_under_replicated_bytes)", "bytes"),
        ],
        [
            stat("Datanodes down", "sum(1 - ozone_scm_datanode_up)", colors=WARNING),
            stat("Failed disks", "sum(ozone_datanode_volumes_failed)", colors=WARNING),
            stat("Managers down", "sum(max by (group) (ozone_consensus_unreachable_members))", colors=WARNING),
            stat("Processes down", f"sum(1 - up{{{OZONE_JOBS}}})", colors=WARNING),
        ],
        [
            chart("Firing alerts", "short", {"{{alertname}}": f"count by (alertname) ({FIRING}) or on () {NO_ALERTS}"}),
            chart("Containers", "short", {"{{health}}": "max by (health) (ozone_scm_containers)"}),
            chart(
                "Repair",
                "short",
                {
                    "containers waiting": "max(ozone_scm_containers_under_replicated)",
                    "misplaced containers": "max(ozone_scm_containers_misplaced)",
                    "tasks in flight": "max(ozone_scm_replication_tasks)",
                },
            ),
        ],
    ],
    "Capacity": [
        [
            stat("Capacity", "max(ozone_scm_capacity_bytes)", "bytes"),
            stat("Free", "max(ozone_scm_available_bytes)", "bytes"),
            stat("Full", "max(1 - ozone_scm_available_bytes / ozone_scm_capacity_bytes)", "percentunit", FULLNESS),
            stat("Keys", "max(ozone_om_keys)"),
        ],
        [
            chart(
                "Space",
                "bytes",
                {name: f"max(ozone_scm_{name}_bytes)" for name in ("capacity", "used", "available")},
            ),
            chart(
                "Used space",
                "bytes",
                {"{{kind}}": "max by (kind) (ozone_om_space_bytes)", "compaction": "max(ozone_scm_dead_bytes)"},
            ),
            chart("Datanodes", "short", {"{{health}}": f"max by (health) (ozone_scm_nodes {ON_SCM_LEADER})"}),
        ],
    ],
    "Traffic": [
        [
            chart(
                "Requests",
                "reqps",
                {"s3": rate("ozone_s3g_requests_total"), "{{protocol}}": rate("ozone_fs_requests_total", "protocol")},
            ),
            latency("S3 latency", "ozone_s3g_request_seconds"),
            chart(
                "Datanode traffic",
                "Bps",
                {name: rate(f"ozone_datanode_{name}_bytes_total") for name in ("received", "sent")},
            ),
        ],
    ],
    "Upkeep": [
        [
            stat("Age of the last backup", "time() - max(ozone_scm_backup_last_success_timestamp_seconds > 0)", "s"),
            *(
                stat(f"{title} expires in", f"min(ozone_{name}_expiry_timestamp_seconds) - time()", "s", colors)
                for title, name, colors in (
                    ("Role certificate", "node_certificate", thresholds("red", {14 * DAY: "green"})),
                    ("HTTPS certificate", "https_certificate", thresholds("red", {14 * DAY: "green"})),
                    ("Root certificate", "node_root", thresholds("red", {30 * DAY: "green"})),
                )
            ),
        ],
        [
            chart("Processes by role", "short", {"{{job}}": f"sum by (job) (up{{{OZONE_JOBS}}})"}),
            chart("Processes by version", "short", {"{{version}}": "count by (version) (ozone_build_info)"}),
        ],
    ],
}

GATEWAYS: Sections = {
    "S3": [
        [
            chart("Requests by result", "reqps", {"{{result}}": rate("ozone_s3g_requests_total", "result")}),
            chart("Requests by operation", "reqps", {"{{op}}": f"{rate('ozone_s3g_requests_total', 'op')} > 0"}),
            chart("Requests by gateway", "reqps", {"{{instance}}": rate("ozone_s3g_requests_total", "instance")}),
        ],
        [
            latency("Latency", "ozone_s3g_request_seconds"),
            p99("Latency by operation", "ozone_s3g_request_seconds", "op"),
            chart("Connections", "short", {"{{instance}}": "ozone_s3g_connections"}),
        ],
    ],
    "HDFS and WebHDFS": [
        [
            chart(
                "Requests by result",
                "reqps",
                {"{{protocol}} {{result}}": rate("ozone_fs_requests_total", "protocol, result")},
            ),
            p99("HDFS latency", "ozone_fs_rpc_seconds", "method"),
            p99("WebHDFS latency", "ozone_fs_webhdfs_seconds", "op"),
        ],
    ],
    "Console and admin API": [
        [
            chart("Requests by result", "reqps", {"{{result}}": rate("ozone_console_requests_total", "result")}),
            chart(
                "Failed logins",
                "ops",
                {
                    "wrong credential": rate("ozone_console_login_failures_total"),
                    "throttled": rate("ozone_console_logins_throttled_total"),
                },
            ),
        ],
    ],
    "Limits and recovery": [
        [
            chart(
                "Refused or delayed",
                "ops",
                {
                    "S3: too many requests": rate("ozone_s3g_requests_refused_total"),
                    "S3: waits for memory": rate("ozone_s3g_memory_waits_total"),
                    "filesystem: waits for memory": rate("ozone_fs_memory_waits_total"),
                    "{{scope}} limit: {{action}}": rate("ozone_rpc_rate_limited_total", "scope, action"),
                },
            ),
            chart(
                "Recoveries",
                "ops",
                {
                    "hedged reads": rate("ozone_client_hedged_reads_total"),
                    "corrupt replicas": rate("ozone_client_corrupt_replicas_total"),
                    "blocks without erasure coding": rate("ozone_client_ec_fallback_blocks_total"),
                    "HDFS pipelines": rate("ozone_fs_pipeline_recoveries_total"),
                },
            ),
            chart(
                "Read cache",
                "Bps",
                {name: rate(f"ozone_client_cache_{name}_bytes_total") for name in ("hit", "missed")},
            ),
        ],
    ],
    "Processes": [resources("ozone_client_hedged_reads_total")],
}

MEMBER = "{{group}} {{instance}}"
MANAGERS: Sections = {
    "Raft": [
        [
            chart("Leader", "short", {MEMBER: "ozone_consensus_leader == 1"}),
            chart(
                "Reachable members",
                "short",
                {"{{group}} {{member}}": "min by (group, member) (ozone_consensus_member_reachable)"},
            ),
            chart(
                "Entries behind the newest member",
                "short",
                {
                    MEMBER: "max by (group) (ozone_consensus_applied_index)"
                    " - on (group) group_right () ozone_consensus_applied_index"
                },
            ),
        ],
        [
            chart("Changes", "ops", {"{{group}}": rate("ozone_consensus_changes_total", "group")}),
            p99("Log sync", "ozone_consensus_append_seconds", "group", "instance"),
            chart("Queued commands", "short", {MEMBER: "ozone_consensus_queue_commands"}),
        ],
        [
            chart("Free disk space", "bytes", {MEMBER: "ozone_consensus_disk_available_bytes"}),
            chart("Log size", "bytes", {MEMBER: "ozone_consensus_log_bytes"}),
            chart("Clock offset", "s", {MEMBER: "ozone_consensus_clock_offset_seconds"}),
        ],
    ],
    "OM": [
        [
            chart("Calls", "reqps", {"{{op}} {{result}}": f"{rate('ozone_om_calls_total', 'op, result')} > 0"}),
            p99("Latency", "ozone_om_call_seconds", "op"),
            chart("Queued notifications", "short", {"{{target}}": "max by (target) (ozone_om_events_queued)"}),
        ],
    ],
    "SCM": [
        [
            chart(
                "Block allocation",
                "ops",
                {
                    "blocks": rate("ozone_scm_blocks_allocated_total"),
                    "refused requests": rate("ozone_scm_allocations_refused_total"),
                },
            ),
            chart(
                "Background work",
                "ops",
                {
                    "container copies": rate("ozone_scm_container_copies_total"),
                    "catch-ups": rate("ozone_scm_replica_catch_ups_total"),
                    "delete transactions": rate("ozone_scm_delete_transactions_finished_total"),
                },
            ),
            chart("Left to drain", "bytes", {"containers": "max(ozone_scm_drain_remaining_bytes)"}),
        ],
    ],
    "Processes": [resources("ozone_consensus_term")],
}

DISK = "{{instance}} {{path}}"
DISK_FULLNESS = "1 - ozone_datanode_volume_available_bytes / ozone_datanode_volume_capacity_bytes"
NODE_FULLNESS = (
    "1 - sum by (instance) (ozone_datanode_volume_available_bytes)"
    " / sum by (instance) (ozone_datanode_volume_capacity_bytes)"
)
DATANODES: Sections = {
    "Disks": [
        [
            stat("Working disks", "sum(ozone_datanode_volume_up)"),
            stat("Failed disks", "sum(ozone_datanode_volumes_failed)", colors=WARNING),
            stat("Used", "sum(ozone_datanode_volume_used_bytes)", "bytes"),
            stat("Free", "sum(ozone_datanode_volume_available_bytes)", "bytes"),
        ],
        [
            ranking("Fullest datanodes", "percentunit", "{{instance}}", NODE_FULLNESS),
            ranking("Fullest disks", "percentunit", DISK, DISK_FULLNESS),
        ],
        [
            chart("Free space", "bytes", {DISK: "ozone_datanode_volume_available_bytes"}),
            p99("Disk sync", "ozone_datanode_segment_sync_seconds", "instance"),
            chart("Failed disks", "short", {"{{instance}}": "ozone_datanode_volumes_failed"}),
        ],
    ],
    "Requests": [
        [
            chart(
                "Requests",
                "reqps",
                {"{{op}} {{result}}": f"{rate('ozone_datanode_requests_total', 'op, result')} > 0"},
            ),
            p99("Latency", "ozone_datanode_request_seconds", "op"),
            chart(
                "Overload",
                "ops",
                {
                    "refused": rate("ozone_datanode_overloaded_total"),
                    "waits for memory": rate("ozone_datanode_write_memory_waits_total"),
                },
            ),
        ],
        [
            chart(name.title(), "Bps", {"{{instance}}": rate(f"ozone_datanode_{name}_bytes_total", "instance")})
            for name in ("received", "sent")
        ],
    ],
    "Background work": [
        [
            chart(
                "Scanner and disk balancer",
                "Bps",
                {name: rate(f"ozone_datanode_{name}_bytes_total") for name in ("scanned", "moved")},
            ),
            chart("Corrupt blocks", "short", {"{{instance}}": "increase(ozone_datanode_corrupt_blocks_total[])"}),
        ],
    ],
    "Processes": [resources("ozone_datanode_volumes_failed")],
}


def per_bucket(query: str) -> str:
    """Returns a query without the labels of the OM, so that a change of the leader does not break its series."""
    return f"max by (volume, bucket) ({query})"


BUCKET = "/{{volume}}/{{bucket}}"
BUCKETS: Sections = {
    "All buckets": [
        [
            stat("Buckets", "max(ozone_om_buckets)"),
            stat("Keys", "max(ozone_om_keys)"),
            stat("Size of the keys", "max(ozone_om_key_bytes)", "bytes"),
            stat("Size after replication", "max(ozone_om_used_bytes)", "bytes"),
            stat("Saved by sharing", "max(ozone_om_saved_bytes)", "bytes"),
        ],
    ],
    "Largest buckets": [
        [
            ranking("Size after replication", "bytes", BUCKET, per_bucket("ozone_om_bucket_used_bytes")),
            ranking("Keys", "short", BUCKET, per_bucket("ozone_om_bucket_keys")),
        ],
        [
            chart("Size after replication", "bytes", {BUCKET: f"topk(10, {per_bucket('ozone_om_bucket_used_bytes')})"}),
            chart("Keys", "short", {BUCKET: f"topk(10, {per_bucket('ozone_om_bucket_keys')})"}),
        ],
    ],
    "Quotas": [
        [
            ranking(title, "percentunit", BUCKET, per_bucket(f"ozone_om_bucket_{used} / ozone_om_bucket_{quota}"))
            for title, used, quota in (("Space", "used_bytes", "quota_bytes"), ("Keys", "keys", "quota_keys"))
        ],
    ],
}

# The title, the sections, and a metric whose instances the user can choose from.
DASHBOARDS: dict[str, tuple[str, Sections, str | None]] = {
    "overview": ("O3 overview", OVERVIEW, None),
    "gateways": ("O3 gateways", GATEWAYS, "ozone_client_hedged_reads_total"),
    "managers": ("O3 managers", MANAGERS, None),
    "datanodes": ("O3 datanodes and disks", DATANODES, "ozone_datanode_volumes_failed"),
    "buckets": ("O3 buckets", BUCKETS, None),
}


def expand(query: str, matchers: str) -> str:
    """Adds the matchers to every metric of a query, and fills in the rate interval."""

    def select(match: re.Match[str]) -> str:
        name, own = match.groups()
        return match[0] if name is None else f"{name}{{{', '.join(filter(None, (matchers, own)))}}}"

    return SELECTOR.sub(select, query).replace("[]", "[$__rate_interval]")


def variable(label: str, metric: str, is_multiple: bool) -> Json:
    """Returns a variable for the values of a label."""
    query = f"label_values({metric}, {label})"
    model = {"type": "query", "name": label, "label": label.title(), "datasource": DATASOURCE, "query": query}
    # Refresh 2 reloads the values when the time range changes, and sort 1 is alphabetical.
    model_options = {"refresh": 2, "sort": 1, "multi": is_multiple, "includeAll": is_multiple}
    return model | model_options | ({"allValue": ".*"} if is_multiple else {})


def panel_model(panel: Panel, matchers: str) -> Json:
    """Returns the model of a panel without its position."""
    mode = {"instant": panel.instant, "range": not panel.instant}
    targets = [
        {"refId": chr(ord("A") + index), "expr": expand(query, matchers), "legendFormat": legend, **mode}
        for index, (legend, query) in enumerate(panel.queries.items())
    ]
    return {"title": panel.title, "datasource": DATASOURCE, "targets": targets, **panel.model}


def lay_out(sections: Sections, matchers: str) -> list[Json]:
    """Returns the models of all rows and panels."""
    models: list[Json] = []
    y = 0
    for title, lines in sections.items():
        position = {"x": 0, "y": y, "w": GRID_WIDTH, "h": 1}
        models.append({"title": title, "type": "row", "collapsed": False, "panels": [], "gridPos": position})
        y += 1
        for line in lines:
            width = GRID_WIDTH // len(line)
            for column, panel in enumerate(line):
                position = {"x": column * width, "y": y, "w": width, "h": panel.height}
                models.append(panel_model(panel, matchers) | {"gridPos": position})
            y += max(panel.height for panel in line)
    return [{"id": number, **model} for number, model in enumerate(models, start=1)]


def render(name: str, title: str, sections: Sections, instances: str | None) -> str:
    """Returns the text of a dashboard, with one line per field and per panel."""
    # Without a `cluster` label the variable is empty, and the matcher selects all series.
    matchers = 'cluster="$cluster"'
    source = {"type": "datasource", "name": "datasource", "label": "Data source", "query": "prometheus", "refresh": 1}
    variables = [source, variable("cluster", "ozone_build_info", is_multiple=False)]
    if instances:
        variables.append(variable("instance", expand(instances, matchers), is_multiple=True))
        matchers += ', instance=~"$instance"'
    link = {"type": "dashboards", "title": "O3", "tags": ["ozone"], "asDropdown": False, "keepTime": True}
    fields = {
        "uid": f"ozone-{name}",
        "title": title,
        "tags": ["ozone"],
        "schemaVersion": 42,
        "editable": True,
        "graphTooltip": 1,
        "timezone": "browser",
        "time": {"from": "now-6h", "to": "now"},
        "refresh": "30s",
        "links": [link | {"includeVars": False, "targetBlank": False, "icon": "dashboard", "tooltip": ""}],
        "annotations": {"list": []},
        "templating": {"list": variables},
    }
    head = "".join(f'  "{key}": {json.dumps(value)},\n' for key, value in fields.items())
    panels = ",\n".join(f"    {json.dumps(model)}" for model in lay_out(sections, matchers))
    return f'{{\n{head}  "panels": [\n{panels}\n  ]\n}}\n'


def main() -> None:
    """Writes or checks the files."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="compare the files instead of writing them")
    is_check = parser.parse_args().check
    for name, definition in DASHBOARDS.items():
        path, text = DIRECTORY / f"{name}.json", render(name, *definition)
        if not is_check:
            path.write_text(text)
        elif path.read_text() != text:
            sys.exit(f"{path} is out of date; run scripts/dashboards.py")


if __name__ == "__main__":
    main()
