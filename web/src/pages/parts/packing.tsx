// The Packing section of the Storage page.
import { useState } from "preact/hooks";
import { LazyView } from "../../components";
import { formatBytes, formatCount } from "../../format";
import type { Inventory } from "./inventory";

/** Packing shows the packed blocks, and the blocks that wait for a change of their format. */
export function Packing({ inventory: { packing, all } }: { inventory: Inventory }) {
  const [requested, setRequested] = useState(false);
  return (
    <>
      <h2>Packing</h2>
      <p>
        {packing?.blocks
          ? `${formatCount(packing.blocks, "packed block")}: ${formatBytes(packing.bytes)}, ` +
            `about ${formatBytes(packing.unpacked_bytes)} if unpacked.`
          : "No blocks are packed (limits.pack_blocks_after)."}
        {!!packing?.blocks_to_pack && ` Waiting to be packed: ${formatCount(packing.blocks_to_pack, "block")}.`}
        {!!packing?.blocks_to_unpack && ` Waiting to be unpacked: ${formatCount(packing.blocks_to_unpack, "block")}.`}
      </p>
      {requested ? (
        <LazyView bundle="packingestimate" props={{}} />
      ) : (
        all.blocks > (packing?.blocks ?? 0) && (
          <p>
            <button onClick={() => setRequested(true)}>Estimate saving</button>
          </p>
        )
      )}
    </>
  );
}
