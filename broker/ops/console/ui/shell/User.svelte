<script lang="ts">
  import { api, asError, post } from "../api/client";
  import type { Session } from "../api/cluster";
  import Field from "../components/Field.svelte";
  import { navigate, route } from "../lib/route.svelte";
  import { session } from "../lib/session.svelte";
  import { rememberSession } from "../lib/signOn";
  import { notify } from "../lib/toast.svelte";
  import { sectionOf } from "./pages";

  const { user }: { user: Session } = $props();
  const account = $derived(route.params.account ?? user.account);

  const LABELS = new Map([
    ["$G", "$G (default)"],
    ["$SYS", "$SYS (system)"],
  ]);
  const options = $derived(Object.fromEntries(user.accounts.map((name) => [name, LABELS.get(name) ?? name])));
  const switchTo = (account?: string) => navigate(sectionOf(route.page)?.id ?? "overview", { account });

  async function logOut() {
    try {
      await post(api("logout", { account: undefined }));
      rememberSession();
      location.assign(location.pathname);
    } catch (thrown) {
      notify(`Could not log out: ${asError(thrown).message}`);
    }
  }
</script>

{#if user.accounts.some((name) => name !== account)}
  <Field name="account" label="Account" {options} bind:value={() => account, switchTo} />
{/if}
<footer class="row">
  <div class="grow">
    <p class="clip"><strong>{user.user ?? (user.logged_in ? "Token" : "Local access")}</strong></p>
    <small>{user.role}</small>
  </div>
  {#if user.logged_in}<button class="quiet" onclick={logOut}>Log out</button>
  {:else if user.can_log_in}<button class="quiet" onclick={() => (session.needsLogin = true)}>Log in</button>{/if}
</footer>

<style>
  footer {
    padding: 12px 0 0 10px;
    border-top: 1px solid var(--line);
    line-height: 1.25;
  }
</style>
