<!-- @component A button that opens a form to change something. After an error, the form stays open with its input. -->
<script lang="ts">
  import type { Snippet } from "svelte";
  import { asError } from "../api/client";
  import type { Right, Role } from "../api/cluster";
  import Dialog from "../components/Dialog.svelte";
  import Icon from "../components/Icon.svelte";
  import type { IconName } from "../components/icons";
  import Notice from "../components/Notice.svelte";
  import { Form } from "../lib/form";
  import { live } from "../lib/live.svelte";
  import { hasRole } from "../lib/session.svelte";
  import { notify } from "../lib/toast.svelte";
  import Confirmation from "./Confirmation.svelte";
  import { DATA_LOSS_STATUS, type DataLoss, type Guard } from "./dataLoss";

  interface Props {
    label: string;
    title?: string;
    confirm?: string;
    needs?: Role;
    /** Allows the action without the role. */
    right?: Right;
    icon?: IconName;
    variant?: "primary" | "danger";
    /** Returns the success message, or nothing to keep the form open. Closing the form aborts the signal. */
    run: (form: Form, signal: AbortSignal, guard: Guard) => Promise<string | undefined>;
    /** The name to type if the broker says that the change can delete messages. By default, the form's field `name`. */
    name?: string;
    /** The current version of the resource that the form edits. */
    version?: string;
    onopen?: () => void;
    onedit?: () => void;
    children: Snippet;
  }
  const {
    label,
    title = label,
    confirm = label,
    needs = "operator",
    right,
    icon,
    variant,
    run,
    name,
    version,
    onopen,
    onedit,
    children,
  }: Props = $props();

  let open = $state(false);
  let running = $state.raw<AbortController>();
  let error = $state("");
  let openedVersion = $state<string>();
  let isOutdated = $state(false);
  let loss = $state.raw<DataLoss>();

  function show() {
    open = true;
    error = "";
    isOutdated = false;
    loss = undefined;
    openedVersion = version;
    onopen?.();
  }

  function close() {
    open = false;
    running?.abort();
    // A failed change may have had a partial effect.
    if (error) live.changes++;
  }

  function edit() {
    loss = undefined;
    onedit?.();
  }

  async function submit(event: SubmitEvent) {
    const form = new Form(event, openedVersion);
    const input = JSON.stringify([...form.data]);
    if (loss?.input !== input) loss = undefined;
    running = new AbortController();
    error = "";
    try {
      const result = await run(form, running.signal, { refuse_data_loss: !loss });
      if (result) {
        open = false;
        notify(result);
      }
    } catch (thrown) {
      const { message, status } = asError(thrown);
      loss = status === DATA_LOSS_STATUS ? { message, input, name: name ?? form.text("name") } : undefined;
      error = loss ? "" : message;
      isOutdated = status === 412;
      if (!open) notify(`${label} failed: ${message}`);
    }
    running = undefined;
    if (!open || isOutdated) live.changes++;
  }
</script>

<button
  type="button"
  class={variant}
  disabled={!hasRole(needs, right)}
  title={hasRole(needs, right) ? undefined : `Requires the ${needs} role`}
  onclick={show}
>
  {#if icon}<Icon name={icon} />{/if}{label}
</button>
{#if open}
  <Dialog label={title} onclose={close}>
    <form class="stack" onsubmit={submit} oninput={edit}>
      <h2>{title}</h2>
      {#key openedVersion}{@render children()}{/key}
      {#if loss}
        <Notice tone="critical">{loss.message}. Nothing was changed yet.</Notice>
        {#if loss.name}<Confirmation name={loss.name} />{/if}
      {/if}
      {#if error}<Notice tone="critical">
          {isOutdated ? `${error}. Nothing was saved. Reload replaces your input with the current settings.` : error}
        </Notice>{/if}
      <footer class="row">
        <button type="button" onclick={close}>{running ? "Close" : "Cancel"}</button>
        {#if isOutdated}<button type="button" disabled={version === openedVersion} onclick={show}>Reload</button>{/if}
        <button type="submit" class={["primary", variant]} disabled={!!running}>
          {running ? "Working…" : confirm}
        </button>
      </footer>
    </form>
  </Dialog>
{/if}

<style>
  h2 {
    font-size: 1.05rem;
  }
  footer {
    justify-content: end;
    margin-top: 4px;
  }
</style>
