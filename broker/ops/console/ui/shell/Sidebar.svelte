<script lang="ts">
  import type { Session } from "../api/cluster";
  import Icon from "../components/Icon.svelte";
  import { href, route } from "../lib/route.svelte";
  import { hasRole } from "../lib/session.svelte";
  import { NAVIGATION, sectionOf } from "./pages";
  import User from "./User.svelte";

  const { user }: { user: Session } = $props();
  let nav: HTMLElement;
  let hasMore = $state(false);

  // Browsers may hide scrollbars, and the list can end exactly between two links.
  function measure() {
    hasMore = nav.scrollHeight - nav.scrollTop - nav.clientHeight > 1;
  }

  $effect(() => {
    const resizes = new ResizeObserver(measure);
    const changes = new MutationObserver(measure);
    resizes.observe(nav);
    changes.observe(nav, { childList: true });
    return () => {
      resizes.disconnect();
      changes.disconnect();
    };
  });
</script>

<aside>
  <p class="brand row">
    <img src="icon.svg" alt="" width="26" height="26" />
    Mainstem
  </p>
  <nav aria-label="Main" bind:this={nav} onscroll={measure}>
    {#each Object.entries(NAVIGATION) as [group, sections] (group)}
      {const shown = $derived(
        sections.filter(
          ({ admin, viewer, system }) =>
            (!admin || hasRole("administrator")) &&
            (!viewer || hasRole("viewer", "viewer")) &&
            (!system || user.sees_all),
        ),
      )}
      {#if shown.length}<small>{group}</small>{/if}
      {#each shown as { id, label, icon } (id)}
        <a href={href(id)} aria-current={sectionOf(route.page)?.id === id && "page"}><Icon name={icon} />{label}</a>
      {/each}
    {/each}
  </nav>
  {#if hasMore}<button tabindex="-1" onclick={() => nav.scrollBy(0, nav.clientHeight * 0.8)}>
      More pages <span aria-hidden="true">↓</span>
    </button>{/if}
  <User {user} />
</aside>

<style>
  aside {
    display: flex;
    flex-direction: column;
    gap: 8px;
    padding: 13px 12px;
    border-right: 1px solid var(--line);
    background: var(--surface);
  }
  .brand {
    padding: 0 8px;
    font-size: 1rem;
    font-weight: 600;
    letter-spacing: -0.02em;
  }
  nav {
    display: flex;
    gap: 1px;
    overflow: auto;
  }
  small {
    display: none;
    padding: 12px 10px 4px;
    font-size: 0.68rem;
    font-weight: 600;
    letter-spacing: 0.06em;
    text-transform: uppercase;
  }
  a {
    display: flex;
    align-items: center;
    gap: 10px;
    padding: 5px 10px;
    border-radius: 7px;
    color: color-mix(in srgb, var(--text) 40%, var(--muted));
    font-weight: 500;
    white-space: nowrap;
    text-decoration: none;
    outline-offset: -2px;
    &:hover {
      background: var(--subtle);
    }
    &[aria-current="page"] {
      background: var(--accent-soft);
      color: var(--accent);
    }
  }
  /* The button covers the end of the list, so that showing it does not resize the list. */
  button {
    flex: none;
    justify-content: center;
    height: 32px;
    margin-top: -40px;
    box-shadow: 0 -8px 8px var(--surface);
  }
  @media (width > 800px) {
    aside {
      position: sticky;
      top: 0;
      width: 13.5rem;
      height: 100vh;
    }
    nav {
      flex: 1;
      scroll-padding-bottom: 40px;
      flex-direction: column;
      border-bottom: 1px solid var(--line);
    }
    small {
      display: block;
    }
  }
</style>
