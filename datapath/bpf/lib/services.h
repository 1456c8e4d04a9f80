/* Services: their frontends and backends, and random backend selection.
 *
 * A frontend (address, port, protocol) holds the selection settings, and a service the
 * number of slots. A slot maps an index to a backend's number, and a backend holds its
 * address. Adding or removing a backend takes a few writes, whatever the Service's
 * size: slots are numbered without gaps, and the last one fills a removed one. */
#pragma once

#include "lazy_map.h"
#include "learned_addresses.h"
#include "net.h"

#define FRONTENDS_MAX (64 * 1024)
#define SERVICES_MAX (64 * 1024)
#define SLOTS_MAX (256 * 1024)
#define BACKENDS_MAX (256 * 1024)

enum affinity {
	AFFINITY_NONE = 0,
	AFFINITY_LOCAL, /* this cluster's backends, if there are any */
	AFFINITY_REMOTE, /* the other clusters' backends, if there are any */
};

enum algorithm {
	ALGORITHM_RANDOM = 0,
	ALGORITHM_MAGLEV, /* see maglev.h */
};

enum frontend_flag {
	FRONTEND_L7 = 1, /* this node's proxy takes its connections while it listens; see l7.h */
	FRONTEND_SOURCES = 2, /* restricted to some clients; see source_ranges.h */
	FRONTEND_POLICY_ONLY = 4, /* left to kube-proxy for most clients; see policy_sockets.h and cilium_ports.h */
	FRONTEND_ROUTED = 8, /* a proxy serves it even without backends: ours for mesh routes, or if external, Cilium's */
	FRONTEND_SPLIT = 16, /* chooses a cluster first; see cluster_split.h */
	FRONTEND_L7_TARGET = 32, /* the proxy takes its connections at another address; see l7_targets.h */
	FRONTEND_DELEGATES = 64, /* leaves this cluster's backends to kube-proxy; see nat_conntrack.h */
	FRONTEND_EXEMPTS_BACKENDS = 128, /* does not apply to its own backends; see local_redirects.h */
};

/* What a split lets a failed SYN move to; see alternatives.h and peer_scope_backends.h. */
enum split_kind {
	SPLIT_ORDER = 0, /* the clusters that get new connections, and no later one than its own */
	SPLIT_WEIGHTS, /* the clusters that get new connections */
	SPLIT_PREFERENCE, /* all clusters */
	SPLIT_STRICT, /* only the selected cluster, even for a pod that is hidden from it */
};

enum backend_group {
	GROUP_LOCAL = 0, /* backends of this cluster */
	GROUP_REMOTE, /* backends of other clusters */
	GROUPS,
};

enum backend_state {
	BACKEND_ACTIVE = 0,
	BACKEND_QUARANTINED, /* gets no new connections unless all are quarantined; matches its slots */
};

struct frontend_key {
	struct ip_addr address;
	__be16 port;
	__u8 protocol; /* IPPROTO_TCP or IPPROTO_UDP */
	__u8 cluster;
};

struct frontend {
	__u32 service;
	__u8 owner; /* ID of the cluster that owns the address */
	__u8 affinity; /* enum affinity */
	__u8 algorithm; /* enum algorithm */
	__u8 flags; /* enum frontend_flag */
	__u32 session_seconds; /* session affinity timeout; 0 disables it */
	__be16 l7_port; /* the port of this node's L7 proxy, or 0 */
	__u8 draining; /* set if FRONTEND_L7 remains only for the proxy's open connections */
	__u8 split; /* enum split_kind */
};

struct service {
	/* Identifies the Service port across agent restarts; see portID in package datapath. */
	__u64 port_id;
	/* By group: the number of active slots, which start at index 0, and of the
	 * quarantined slots that follow them. They share a map value, so that programs
	 * see both change at once. */
	__u32 count[GROUPS];
	__u32 quarantined[GROUPS];
	__u32 flags;
	__u8 pad[4];
};

struct slot_key {
	__u32 service;
	__u32 index;
	__u8 group; /* enum backend_group */
	__u8 pad[3];
};

struct backend {
	struct ip_addr address;
	__be16 port;
	__u8 protocol;
	__u8 cluster; /* address space of address */
	__u8 owner; /* ID of the backend's cluster */
	__u8 state; /* enum backend_state */
	__u16 copy; /* distinguishes the entries of a weighted backend */
	__u32 service; /* the Service that it belongs to */
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, FRONTENDS_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct frontend_key);
	__type(value, struct frontend);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} frontends SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, SERVICES_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u32);
	__type(value, struct service);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} services SEC(".maps");

/* The value is the number of a backend. */
LAZY_MAP(slots, BPF_MAP_TYPE_HASH, BPF_F_NO_PREALLOC, SLOTS_MAX, struct slot_key, __u32);

LAZY_MAP(backends, BPF_MAP_TYPE_HASH, BPF_F_NO_PREALLOC, BACKENDS_MAX, __u32, struct backend);

static __always_inline const struct frontend *frontend_lookup(const struct ip_addr *address, __be16 port, __u8 protocol)
{
	struct frontend_key key = {
		.address = *address,
		.port = port,
		.protocol = protocol,
		.cluster = CLUSTER_MESH,
	};

	return bpf_map_lookup_elem(&frontends, &key);
}

/* The address space of a TCP frontend's second entry, if its first leads only to the backends
 * of this zone or node. The second leads to all, and only a failed SYN uses it. */
#define SPACE_WIDER 0xfe

static __always_inline const struct frontend *wider_frontend(const struct ip_addr *address, __be16 port)
{
	struct frontend_key key = {
		.address = *address,
		.port = port,
		.protocol = IPPROTO_TCP,
		.cluster = SPACE_WIDER,
	};

	return bpf_map_lookup_elem(&frontends, &key);
}

static __always_inline const struct service *service_of(const struct frontend *f)
{
	/* Linux 6.1 rejects a global function's argument as a map key. */
	const __u32 number = f->service;

	return bpf_map_lookup_elem(&services, &number);
}

/* Reports whether the frontend's Service has a backend that is not quarantined. */
static __always_inline bool service_has_active(const struct frontend *f)
{
	const struct service *service = service_of(f);

	return service && service->count[GROUP_LOCAL] + service->count[GROUP_REMOTE];
}

/* Quarantined backends count: they are used when there are no others. */
static __always_inline bool service_has_backends(const struct frontend *f)
{
	const struct service *s = service_of(f);

	return s && (s->count[GROUP_LOCAL] || s->count[GROUP_REMOTE] || s->quarantined[GROUP_LOCAL] ||
		     s->quarantined[GROUP_REMOTE]);
}

/* Returns the Service's backend with a previously saved number, or NULL if it is gone.
 * The number may have been reassigned to another Service's backend since. */
static __always_inline const struct backend *backend_of(__u32 service, const __u32 *number)
{
	const struct backend *backend = lazy_lookup(&backends_slot, number);

	return backend && backend->service == service && !is_replaced(&backend->address) ? backend : NULL;
}

/* Reports whether a backend must get no new connections. */
static __always_inline bool backend_is_excluded(const struct frontend *f, const struct backend *backend)
{
	return backend->state == BACKEND_QUARANTINED && service_has_active(f);
}

/* Picks a random active slot, in the group that the affinity prefers. If all backends
 * of both groups are quarantined, quarantine is ignored: failure detection may be
 * wrong, and a connection that may fail is better than one that cannot succeed. Returns
 * false if there is no slot at all. */
static __always_inline bool service_pick_slot(const struct frontend *f, struct slot_key *slot)
{
	const struct service *service = service_of(f);
	__u32 local, remote;

	if (!service)
		return false;
	local = service->count[GROUP_LOCAL];
	remote = service->count[GROUP_REMOTE];
	if (local + remote == 0) {
		/* With no active slots, the quarantined ones start at index 0. */
		local = service->quarantined[GROUP_LOCAL];
		remote = service->quarantined[GROUP_REMOTE];
	}
	if (f->affinity == AFFINITY_LOCAL && local)
		remote = 0;
	if (f->affinity == AFFINITY_REMOTE && remote)
		local = 0;
	if (local + remote == 0)
		return false;

	slot->service = f->service;
	slot->group = GROUP_LOCAL;
	slot->index = bpf_get_prandom_u32() % (local + remote);
	if (slot->index >= local) {
		slot->group = GROUP_REMOTE;
		slot->index -= local;
	}
	return true;
}

/* A slot may vanish between reading the count and reading the slot; the next attempt sees the new
 * count. A backend may also be gone while no agent runs. */
#define CHOOSE_ATTEMPTS 8

/* Returns a backend for a new connection, and its number, or NULL if the Service has none. */
static __always_inline const struct backend *service_choose(const struct frontend *f, __u32 *number)
{
	struct slot_key slot = {};

	for (int i = 0; i < CHOOSE_ATTEMPTS; i++) {
		const struct backend *backend;
		const __u32 *id;

		if (!service_pick_slot(f, &slot))
			return NULL;
		id = lazy_lookup(&slots_slot, &slot);
		if (!id)
			continue;
		*number = *id;
		backend = lazy_lookup(&backends_slot, number);
		if (backend && !is_replaced(&backend->address))
			return backend;
	}
	return NULL;
}
