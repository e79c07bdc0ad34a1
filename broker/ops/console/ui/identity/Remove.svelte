<!-- @component Removes a setting that can be made again, so no name has to be typed. -->
<script lang="ts">
  import Action from "../actions/Action.svelte";
  import { change } from "./change.svelte";

  const { what, url, effect }: { what: string; url: string; effect: string } = $props();

  async function run() {
    const result = `Removed ${what}`;
    await change("DELETE", url);
    return result;
  }
</script>

<Action label="Remove" title="Remove {what}?" needs="administrator" variant="danger" {run}>
  <p class="muted">{effect}</p>
</Action>
