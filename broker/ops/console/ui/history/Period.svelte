<script lang="ts">
  import { period } from "./history.svelte";
</script>

<select aria-label="Period" bind:value={period.seconds}>
  {#each [5, 15, 60] as minutes (minutes)}<option value={minutes * 60}>Last {minutes} minutes</option>{/each}
</select>
