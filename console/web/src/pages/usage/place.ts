// The part of the namespace that the page shows, and the entries directly below it.

import { href, type Crumb, type Schema } from "../../kit";

export type Measure = "bytes" | "keys";

/** The cluster, a volume, a bucket or a directory. The parts that do not apply are "". */
export interface Place {
  volume: string;
  bucket: string;
  prefix: string;
}

/** A child of a place, or the part of the place that is in no child. */
export interface Entry {
  id: string;
  name: string;
  totals: Schema["UsageTotals"];
  /** The page of the entry, if it has one. */
  href?: string;
  /** The number of a chart colour. */
  colour: number;
}

const CLUSTER: Place = { volume: "", bucket: "", prefix: "" };
const CHILD_COLOURS = 5;
const REST_COLOUR = 6;

/** Returns the query parameters that select a place. */
export function placeQuery({ volume, bucket, prefix }: Place) {
  return { volume: volume || undefined, bucket: bucket || undefined, prefix: prefix || undefined };
}

export function placeHref(place: Place, measure: Measure): string {
  return href(["usage"], { ...placeQuery(place), by: measure === "keys" ? measure : undefined });
}

/** Returns the word for the children of a place. */
export function childKind(place: Place): string {
  if (place.bucket) return "folder";
  return place.volume ? "bucket" : "volume";
}

function child(place: Place, name: string): Place {
  if (place.bucket) return { ...place, prefix: place.prefix + name };
  return place.volume ? { ...place, bucket: name } : { ...place, volume: name };
}

/** Returns the way from the cluster down to a place, including both. */
export function trail(place: Place, measure: Measure): Required<Crumb>[] {
  const names = [place.volume, place.bucket, ...(place.prefix.match(/[^/]*\//g) ?? [])].filter(Boolean);
  let current = CLUSTER;
  const crumbs = names.map((name) => {
    current = child(current, name);
    return { label: name.replace(/(.)\/$/s, "$1"), href: placeHref(current, measure) };
  });
  return [{ label: "Usage", href: placeHref(CLUSTER, measure) }, ...crumbs];
}

export function entries(place: Place, usage: Schema["Usage"], measure: Measure): Entry[] {
  const children = usage.children.map(({ name, isExactName, totals }, index): Entry => {
    const link = isExactName ? placeHref(child(place, name), measure) : undefined;
    return { id: isExactName ? `/${name}` : `${index}`, name, totals, href: link, colour: 1 + (index % CHILD_COLOURS) };
  });
  if (usage.rest.keys === 0) return children;
  const others = place.bucket ? "Other files and folders" : `Other ${childKind(place)}s`;
  const name = usage.hasMoreChildren ? others : "Files in this folder";
  return [...children, { id: "rest", name, totals: usage.rest, colour: REST_COLOUR }];
}
