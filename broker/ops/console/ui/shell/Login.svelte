<script lang="ts">
  import { api, asError, post } from "../api/client";
  import Field from "../components/Field.svelte";
  import Notice from "../components/Notice.svelte";
  import { Form } from "../lib/form";

  const { reason }: { reason: string } = $props();
  let error = $state("");
  let busy = $state(false);

  async function submit(event: SubmitEvent) {
    const form = new Form(event);
    busy = true;
    try {
      await post(api("login", { account: undefined }), {
        user: form.text("user") ?? "",
        password: form.text("password"),
      });
      location.reload();
    } catch (thrown) {
      error = asError(thrown).message;
      busy = false;
    }
  }
</script>

<svelte:head><title>Log in · Mainstem</title></svelte:head>
<main>
  <form class="card stack" onsubmit={submit}>
    <img src="icon.svg" alt="" width="40" height="40" />
    <div>
      <h1>Log in to Mainstem</h1>
      <p class="muted">Use a broker user that has an admin role.</p>
    </div>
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
    <button class="primary" disabled={busy}>Log in</button>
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
</style>
