<script lang="ts">
  import { api, post } from "../api/client";
  import { plural } from "../lib/format";
  import Action from "./Action.svelte";
  import Confirmation from "./Confirmation.svelte";

  const { noun, name, kind }: { noun: string; name: string; kind?: string } = $props();

  async function run() {
    const { messages } = await post<{ messages: number }>(api(`${noun}/purge`, { name, kind }));
    return `Purged ${plural(messages, "message")}`;
  }
</script>

<Action
  label="Purge"
  title="Purge this {noun}?"
  variant="danger"
  right={noun === "queue" ? "messages" : undefined}
  {run}
>
  <p class="muted">This removes its messages and keeps the {noun}. It cannot be undone.</p>
  <Confirmation {name} />
</Action>
