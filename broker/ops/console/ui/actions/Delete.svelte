<script lang="ts">
  import type { Snippet } from "svelte";
  import { api, remove } from "../api/client";
  import type { Form } from "../lib/form";
  import type { Params } from "../lib/query";
  import { navigate } from "../lib/route.svelte";
  import { RIGHT_TO_CHANGE } from "../lib/session.svelte";
  import Action from "./Action.svelte";
  import Confirmation from "./Confirmation.svelte";
  import type { Guard } from "./dataLoss";

  interface Props {
    noun: string;
    name: string;
    /** What is deleted with it. */
    loses: string;
    path?: string;
    params?: Params;
    /** The page to show afterwards. */
    list?: string;
    /** Replaces the request to `path`. */
    send?: (form: Form, guard: Guard) => Promise<void>;
    children?: Snippet;
  }
  const { noun, name, loses, path = noun, params, list = `${noun}s`, send, children }: Props = $props();

  async function run(form: Form, _signal: AbortSignal, guard: Guard) {
    const result = `Deleted ${noun} ${name}`;
    await (send ? send(form, guard) : remove(api(path, { name, ...params })));
    navigate(list);
    return result;
  }
</script>

<Action
  label="Delete"
  title="Delete this {noun}?"
  needs="administrator"
  right={RIGHT_TO_CHANGE[noun]}
  variant="danger"
  {run}
>
  <p class="muted">This deletes the {noun} with its {loses}. It cannot be undone.</p>
  {@render children?.()}
  <Confirmation {name} />
</Action>
