<!-- @component The field that a choice of "time" or "position" needs. -->
<script lang="ts">
  import { time, zone } from "../lib/format";
  import Field from "./Field.svelte";

  const { choice, label }: { choice: string; label: string } = $props();
  const minuteAgo = () => time(Date.now() - 60_000).replace(" ", "T");
</script>

{#if choice === "time"}
  <Field
    name="time"
    label="Time ({zone()})"
    type="datetime-local"
    step="0.001"
    max="9999-12-31T00:00"
    value={minuteAgo()}
    required
  />
{:else if choice === "position"}
  <Field name="position" {label} integer required />
{/if}
