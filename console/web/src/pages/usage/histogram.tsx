// The number of files in each size class.

import { formatBytes, formatCount, type Schema } from "../../kit";

function sizeLabel(minBytes: number, nextMinBytes: number | undefined): string {
  if (nextMinBytes === undefined) return `${formatBytes(minBytes)} or more`;
  return minBytes === 0 ? "Empty" : `${formatBytes(minBytes)} – ${formatBytes(nextMinBytes)}`;
}

export function Histogram({ usage: { histogram, smallFileLimit } }: { usage: Schema["Usage"] }) {
  const most = Math.max(...histogram.map(({ keys }) => keys), 1);
  return (
    <table class="histogram" aria-label="Files by size">
      <tbody>
        {histogram.map(({ minBytes, keys }, index) => (
          <tr key={minBytes} class={keys === 0 ? "muted" : undefined}>
            <th scope="row">{sizeLabel(minBytes, histogram[index + 1]?.minBytes)}</th>
            <td>
              <div>
                {keys > 0 && (
                  <i
                    class={minBytes < smallFileLimit ? "tone-warning" : "tone-info"}
                    style={{ width: `calc((100% - 90px) * ${keys / most})` }}
                  />
                )}
                {formatCount(keys)}
              </div>
            </td>
          </tr>
        ))}
      </tbody>
    </table>
  );
}
