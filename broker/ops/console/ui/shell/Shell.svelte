<script lang="ts">
  import { asError } from "../api/client";
  import type { Session } from "../api/cluster";
  import Empty from "../components/Empty.svelte";
  import Notice from "../components/Notice.svelte";
  import Unconfirmed from "../identity/Unconfirmed.svelte";
  import { href, route } from "../lib/route.svelte";
  import { toast } from "../lib/toast.svelte";
  import { Monitor, setMonitor } from "../overview/monitor.svelte";
  import { handleShortcut } from "./keyboard";
  import { sectionOf } from "./pages";
  import Sidebar from "./Sidebar.svelte";
  import TopBar from "./TopBar.svelte";

  const { user }: { user: Session } = $props();
  setMonitor(new Monitor());

  const section = $derived(sectionOf(route.page));
  const Page = $derived(section?.details?.[route.page] ?? section?.page);

  function enter(main: HTMLElement) {
    main.focus({ preventScroll: true });
    scrollTo(0, 0);
  }
</script>

<svelte:window onkeydown={handleShortcut} />
<div class="shell">
  <Sidebar {user} />
  <div class="grow">
    <TopBar />
    {#key route.visit}
      <main class="stack" tabindex="-1" {@attach enter}>
        {#if section?.admin}<Unconfirmed />
        {:else if !section?.system && (route.params.account ?? user.account) === "$SYS" && user.accounts.length > 1}
          <Notice tone="muted">
            This is the system account. To see streams, topics and queues, choose another account in the sidebar.
          </Notice>
        {/if}
        <svelte:boundary onerror={(error) => reportError(error)}>
          {#if Page}<Page />{:else}<Empty title="Page not found">
              <a href={href("overview")}>Go to the overview</a>
            </Empty>{/if}
          {#snippet failed(error, reset)}
            <Empty icon="alert" title="This page could not be shown" hint={asError(error).message}>
              <button onclick={reset}>Try again</button>
            </Empty>
          {/snippet}
        </svelte:boundary>
      </main>
    {/key}
  </div>
</div>
<div role="status">
  {#if toast.text}<p class="toast">{toast.text}</p>{/if}
</div>

<style>
  @media (width > 800px) {
    .shell {
      display: flex;
    }
  }
  main {
    max-width: 110rem;
    margin: auto;
    padding: 22px min(28px, 3vw);
    outline: none;
  }
  .toast {
    position: fixed;
    right: 24px;
    bottom: 24px;
    max-width: min(30rem, 85vw);
    padding: 10px 16px;
    border-radius: 9px;
    background: var(--text);
    box-shadow: var(--shadow-high);
    color: var(--surface);
    overflow-wrap: anywhere;
    pointer-events: none;
  }
</style>
