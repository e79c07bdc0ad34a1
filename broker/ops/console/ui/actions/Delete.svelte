<script lang="ts">
  import { api, remove } from "../api/client";
  import type { Params } from "../lib/query";
  import { navigate } from "../lib/route.svelte";
  import Action from "./Action.svelte";
  import Confirmation from "./Confirmation.svelte";

  interface Props {
    noun: string;
    name: string;
    /** What is deleted with it. */
    loses: string;
    path?: string;
    params?: Params;
    /** The page to show afterwards. */
    list?: string;
  }
  const { noun, name, loses, path = noun, params, list = `${noun}s` }: Props = $props();

  async function run() {
    await remove(api(path, { name, ...params }));
    navigate(list);
    return `Deleted ${noun} ${name}`;
  }
</script>

<Action label="Delete" title="Delete this {noun}?" needs="administrator" variant="danger" {run}>
  <p class="muted">This deletes the {noun} with its {loses}. It cannot be undone.</p>
  <Confirmation {name} />
</Action>
