<script lang="ts">
  import { onMount } from "svelte";
  import { api, asError, get, post } from "../api/client";
  import Field from "../components/Field.svelte";
  import Notice from "../components/Notice.svelte";
  import { Form } from "../lib/form";
  import { poll } from "../lib/live.svelte";
  import { refusal, signOn, takeRenewal } from "../lib/signOn";

  const { reason }: { reason: string } = $props();
  let error = $state(refusal ?? "");
  let busy = $state(false);
  let issuers = $state.raw<string[]>([]);

  async function attempt(logIn: () => Promise<void>) {
    busy = true;
    error = "";
    try {
      await logIn();
    } catch (thrown) {
      error = asError(thrown).message;
    }
    busy = false;
  }

  function submit(event: SubmitEvent) {
    const form = new Form(event);
    void attempt(async () => {
      await post(api("login", { account: undefined }), {
        user: form.text("user") ?? "",
        password: form.text("password"),
      });
      location.reload();
    });
  }

  async function offerSignOn(signal: AbortSignal) {
    try {
      ({ issuers } = await get<{ issuers: string[] }>(api("sso", { account: undefined }), signal));
    } catch (thrown) {
      return asError(thrown);
    }
    if (renewal && issuers.includes(renewal)) await attempt(() => signOn(renewal));
    return undefined;
  }

  const renewal = takeRenewal();
  onMount(() => poll(0, offerSignOn));
</script>

<svelte:head><title>Log in · Mainstem</title></svelte:head>
<main>
  <form class="card stack" onsubmit={submit}>
    <img src="icon.svg" alt="" width="40" height="40" />
    <div>
      <h1>Log in to Mainstem</h1>
      <p class="muted">Use {issuers.length ? "an identity" : "a broker user"} that has an admin role.</p>
    </div>
    {#each issuers as issuer (issuer)}
      <button type="button" class="primary" disabled={busy} onclick={() => attempt(() => signOn(issuer))}>
        Log in with {issuer}
      </button>
    {/each}
    {#if issuers.length}<small class="divider">or</small>{/if}
    <Field name="user" label="User" autocomplete="username" autofocus />
    <Field
      name="password"
      label="Password"
      type="password"
      autocomplete="current-password"
      hint="To use a token, enter it here and leave the user empty."
      required
    />
    {#if error}<Notice tone="critical">{error}</Notice>{/if}
    <button class={{ primary: !issuers.length }} disabled={busy}>Log in</button>
    {#if reason}<details>
        <summary><small>Why do I have to log in?</small></summary><small>{reason}</small>
      </details>{/if}
  </form>
</main>

<style>
  main {
    display: grid;
    place-items: center;
    min-height: 100vh;
    padding: 16px;
    background: radial-gradient(60rem 30rem at top, var(--accent-soft), transparent);
  }
  form {
    width: min(100%, 25rem);
    padding: 32px;
  }
  .divider {
    display: flex;
    align-items: center;
    gap: 12px;
    &::before,
    &::after {
      content: "";
      flex: 1;
      border-top: 1px solid var(--line);
    }
  }
</style>
