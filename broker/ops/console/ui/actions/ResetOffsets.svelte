<script lang="ts">
  import { api, post } from "../api/client";
  import type { OffsetChange } from "../api/data";
  import Field from "../components/Field.svelte";
  import Position from "../components/Position.svelte";
  import Table from "../components/Table.svelte";
  import type { Column } from "../lib/cells";
  import type { Form } from "../lib/form";
  import Action from "./Action.svelte";

  const { target, topics }: { target: { group: string } | { stream: string; consumer: string }; topics?: string[] } =
    $props();
  const position = $derived(topics ? "Offset" : "Sequence");
  let edits = 0;
  let to = $state("earliest");
  let preview = $state.raw<OffsetChange[]>();

  const columns: Column<OffsetChange>[] = [
    { label: "Partition", cell: (row) => row.partition },
    { label: "Now", numeric: true, cell: (row) => row.before },
    { label: "After the reset", numeric: true, cell: (row) => row.after },
  ];

  function discard() {
    preview = undefined;
    edits++;
  }

  async function run(form: Form) {
    const [dry_run, editsBefore] = [!preview, edits];
    const { items } = await post<{ items: OffsetChange[] }>(api("offsets/reset"), {
      ...target,
      topic: form.text("topic"),
      partition: form.number("partition"),
      to,
      position: form.text("position"),
      time: form.time("time"),
      dry_run,
    });
    if (edits === editsBefore) preview = items;
    return dry_run ? undefined : "Offsets were reset";
  }
</script>

<Action label="Reset offsets" confirm={preview ? "Reset" : "Preview"} {run} onopen={discard} onedit={discard}>
  <p class="muted">
    Moving back delivers messages again; moving forward skips them. {#if topics}Stop the group's members first.{/if}
  </p>
  {#if topics}
    <div class="fields">
      <Field name="topic" label="Topic" options={topics.length ? topics : undefined} required />
      <Field name="partition" label="Partition" placeholder="All" integer />
    </div>
  {/if}
  <div class="fields">
    <Field
      name="to"
      label="Move to"
      options={{ earliest: "Earliest", latest: "Latest", time: "Time", position }}
      bind:value={to}
    />
    <Position choice={to} label={position} />
  </div>
  {#if preview}<div class="card"><Table rows={preview} columns={columns.slice(topics ? 0 : 1)} /></div>{/if}
</Action>
