<!-- @component The field that a choice of "time" or "position" needs. -->
<script lang="ts">
  import { inputTime } from "../lib/form";
  import { zone } from "../lib/format";
  import Field from "./Field.svelte";

  const { choice, label, initial }: { choice: string; label: string; initial?: { time?: string; position?: string } } =
    $props();
  const minuteAgo = () => Date.now() - 60_000;
</script>

{#if choice === "time"}
  <Field
    name="time"
    label="Time ({zone()})"
    type="datetime-local"
    step="0.001"
    max="9999-12-31T00:00"
    value={inputTime(initial?.time ?? minuteAgo())}
    required
  />
{:else if choice === "position"}
  <Field name="position" {label} value={initial?.position} integer required />
{/if}
