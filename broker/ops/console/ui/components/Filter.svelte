<!-- @component Chooses the value of a URL parameter. The empty option removes it. -->
<script lang="ts">
  import { route, setParams } from "../lib/route.svelte";

  const { param, label, options }: { param: string; label: string; options: Record<string, string> } = $props();
</script>

<select
  aria-label={label}
  bind:value={() => route.params[param] ?? "", (value) => setParams({ [param]: value || undefined, offset: undefined })}
>
  {#each Object.entries(options) as [value, text] (value)}<option {value}>{text}</option>{/each}
</select>
