<script lang="ts">
  import { type ApiError, asError, get, SESSION_URL } from "../api/client";
  import type { Session } from "../api/cluster";
  import Loaded from "../components/Loaded.svelte";
  import { live, poll } from "../lib/live.svelte";
  import { preferences } from "../lib/preferences.svelte";
  import { route } from "../lib/route.svelte";
  import { session } from "../lib/session.svelte";
  import { refusal, rememberSession } from "../lib/signOn";
  import { save } from "../lib/storage";
  import { notify } from "../lib/toast.svelte";
  import Login from "./Login.svelte";
  import Shell from "./Shell.svelte";

  let error = $state.raw<ApiError>();

  // With another session, or as the default user, the login page does not appear.
  if (refusal) notify(refusal);

  async function identify(signal: AbortSignal) {
    try {
      session.current = await get<Session>(SESSION_URL, signal);
      rememberSession(session.current);
      error = undefined;
    } catch (thrown) {
      if (signal.aborted) return;
      error = asError(thrown);
      if (error.status === 403) session.needsLogin = true;
    }
    return error;
  }

  // A refusal can mean that the role has changed, or that the login has expired and the default user applies.
  $effect(() => {
    void [live.changes, session.refusals];
    return poll(0, identify);
  });

  $effect(() => {
    document.documentElement.dataset.theme = preferences.theme;
    save("localStorage", "preferences", preferences);
  });
</script>

{#if session.needsLogin}
  <Login reason={error?.status === 403 ? error.message : ""} />
{:else}
  <Loaded resource={{ data: session.current, error: session.current ? undefined : error }}>
    {#snippet content(user)}{#key route.params.account}<Shell {user} />{/key}{/snippet}
  </Loaded>
{/if}
