<!-- @component Creates an item, or edits one. The form keeps the item as it was when it opened, while the page refreshes. -->
<script lang="ts" generics="T extends { version: string }">
  import type { Snippet } from "svelte";
  import type { Form } from "../lib/form";
  import { RIGHT_TO_CHANGE } from "../lib/session.svelte";
  import Action from "./Action.svelte";
  import type { Guard } from "./dataLoss";

  interface Props {
    noun: string;
    item?: T;
    /** The existing item's name. */
    name?: string;
    save: (form: Form, item: T | undefined, guard: Guard) => Promise<void>;
    fields: Snippet<[T | undefined]>;
  }
  const { noun, item, name, save, fields }: Props = $props();
  let opened = $state.raw<T>();

  async function run(form: Form, _signal: AbortSignal, guard: Guard) {
    const result = item ? `Saved ${noun} ${name}` : `Created ${noun} ${form.text("name") ?? ""}`;
    await save(form, opened, guard);
    return result;
  }
</script>

{#if item}
  <Action
    label="Edit"
    title="Edit {noun} {name}"
    confirm="Save"
    needs="administrator"
    right={RIGHT_TO_CHANGE[noun]}
    {run}
    {name}
    version={item.version}
    onopen={() => (opened = item)}
  >
    {@render fields(opened)}
  </Action>
{:else}
  <Action label="Create {noun}" needs="administrator" right={RIGHT_TO_CHANGE[noun]} icon="plus" variant="primary" {run}>
    {@render fields(undefined)}
  </Action>
{/if}
