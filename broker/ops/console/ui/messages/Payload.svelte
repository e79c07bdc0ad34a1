<script lang="ts">
  import type { Data } from "../api/data";
  import Code from "../components/Code.svelte";
  import Notice from "../components/Notice.svelte";
  import Value from "../components/Value.svelte";
  import { badge } from "../lib/cells";
  import { download } from "../lib/download";
  import { bytes } from "../lib/format";
  import { hexDump, storedBytes } from "./data";

  const { data, file }: { data: Data; file: string } = $props();
  const FORMATS = { text: "Text", json: "JSON", avro: "Avro", protobuf: "Protobuf", binary: "Binary" };
  const MAX_HEX_BYTES = 65_536;
  let view = $state("Formatted");
</script>

<div class="stack tight">
  <div class="row">
    <h3>Value</h3>
    <Value
      cell={[badge(FORMATS[data.format], "accent"), data.schema_id !== null && badge(`Schema ${data.schema_id}`)]}
    />
    <small class="grow">{bytes(data.size)}</small>
    {#if data.text}<select aria-label="View" bind:value={view}>
        <option>Formatted</option>
        <option>Plain</option>
        <option>Hex</option>
      </select>{/if}
    <button disabled={data.truncated} onclick={() => download(file, storedBytes(data))}>Download</button>
  </div>
  {#if data.error}<Notice>Not decoded: {data.error}</Notice>{/if}
  {#if data.truncated}<Notice>This preview is truncated. The whole value has {bytes(data.size)}.</Notice>{/if}
  {#if !data.size}<p class="muted">The value is empty.</p>
  {:else if data.text === null || view === "Hex"}
    <Code text={hexDump(storedBytes(data).subarray(0, MAX_HEX_BYTES))} />
    {#if data.size > MAX_HEX_BYTES}<small>
        The hex view ends at {bytes(MAX_HEX_BYTES)}. Download the value for the rest.
      </small>{/if}
  {:else}<Code text={data.text} json={view === "Formatted" && data.format !== "text"} />{/if}
</div>
