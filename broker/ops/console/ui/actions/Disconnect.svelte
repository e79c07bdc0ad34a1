<script lang="ts">
  import { api, remove } from "../api/client";
  import { navigate } from "../lib/route.svelte";
  import Action from "./Action.svelte";

  const { id, name, list }: { id: string; name: string; list: string } = $props();

  async function run() {
    const result = `Disconnected ${name}`;
    await remove(api("connection", { id }));
    navigate(list);
    return result;
  }
</script>

<Action label="Disconnect" title="Disconnect {name}?" variant="danger" right="own_connections" {run}>
  <p class="muted">This closes the connection. Most clients reconnect by themselves.</p>
</Action>
