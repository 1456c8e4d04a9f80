/* Maglev: consistent hashing for connections from outside the cluster. Every node has
 * the same table of a Service's backends (see ../../lbmaglev.go) and the same hash
 * function, so the backend does not depend on the node that a flow arrives at. */
#pragma once

#include "lazy_map.h"
#include "nat.h"
#include "net.h"
#include "services.h"

enum maglev_size {
	MAGLEV_ENTRIES = 16381, /* a prime, and Cilium's default */
	MAGLEV_PAGE = 480, /* entries that fit into a 2 KiB map element */
	MAGLEV_PAGES = (MAGLEV_ENTRIES + MAGLEV_PAGE - 1) / MAGLEV_PAGE,
};

/* A table takes 70 KiB, allocated when a port needs it. */
#define MAGLEV_TABLES_MAX 1024

/* How many entries are tried. The table follows a change of backends with a short delay. */
#define MAGLEV_ATTEMPTS 8

struct maglev_page {
	__u32 backends[MAGLEV_PAGE];
};

/* By service and page. The group is 0. */
LAZY_MAP(maglev, BPF_MAP_TYPE_HASH, BPF_F_NO_PREALLOC, MAGLEV_TABLES_MAX * MAGLEV_PAGES, struct slot_key,
	 struct maglev_page);

/* The finalizer of MurmurHash3. Nodes of different releases must agree, so neither this
 * nor maglev_hash may change. */
static __always_inline __u32 maglev_mix(__u32 h)
{
	h = (h ^ h >> 16) * 0x85ebca6b;
	h = (h ^ h >> 13) * 0xc2b2ae35;
	return h ^ h >> 16;
}

/* Hashes the client's side of a flow. The destination is left out because it differs
 * between nodes, and with session affinity so is the client's port. */
static __always_inline __u32 maglev_hash(const struct frontend *f, const struct nat_tuple *flow)
{
	const __u32 *words = (const __u32 *)flow->src.bytes;
	__u32 h = maglev_mix(f->session_seconds ? 0 : flow->sport);

	for (int i = 0; i < 4; i++)
		h = maglev_mix(h ^ words[i]);
	return h;
}

/* Returns the number of the backend for a hash, or 0 if the table has none. */
__noinline __u32 maglev_choose(const struct frontend *f, __u32 hash)
{
	struct slot_key at = {};

	if (!f)
		return 0;
	at.service = f->service;
	for (int i = 0; i < MAGLEV_ATTEMPTS; i++, hash = maglev_mix(hash + 1)) {
		__u64 entry = hash % MAGLEV_ENTRIES % MAGLEV_PAGE;
		const struct maglev_page *page;
		const struct backend *backend;

		at.index = hash % MAGLEV_ENTRIES / MAGLEV_PAGE;
		page = lazy_lookup(&maglev_slot, &at);
		asm volatile("" : "+r"(entry)); /* The verifier does not know a remainder's bounds. */
		if (!page || entry >= MAGLEV_PAGE)
			return 0;
		backend = backend_of(at.service, &page->backends[entry]);
		if (backend && !backend_is_excluded(f, backend))
			return page->backends[entry];
	}
	return 0;
}
