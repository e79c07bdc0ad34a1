<script lang="ts">
  import type { Quota } from "../api/identity";
  import Field from "../components/Field.svelte";
  import { RATES } from "./values";

  const { quota, legend = "Quota on each node" }: { quota?: Quota; legend?: string } = $props();
</script>

<fieldset>
  <legend>{legend}</legend>
  <div class="fields">
    {#each RATES as [name, label] (name)}
      <Field {name} {label} value={quota?.[name]?.toString()} placeholder="No limit" integer />
    {/each}
  </div>
</fieldset>
