/* Keeps a pod's connections to a Service away from the peers that it is hidden from.
 *
 * The backend is chosen as for any client. If the pod's packets to it would be dropped, it
 * is replaced, so the other clients and the Service's maps are not affected. */
#pragma once

#include "affinity.h"
#include "cluster_split.h"
#include "endpoints.h"
#include "identity.h"
#include "lazy_map.h"
#include "net.h"
#include "peer_scope.h"
#include "services.h"

/* Network namespace cookie to identity, for the pods that are hidden from any peer. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, ENDPOINTS_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u64);
	__type(value, __u32);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} hidden_sockets SEC(".maps");

/* Returns the identity of a hidden pod's network namespace, or 0. */
static __always_inline __u32 hidden_identity(__u64 namespace)
{
	const __u32 *identity = bpf_map_lookup_elem(&hidden_sockets, &namespace);

	return identity ? *identity : 0;
}

static __always_inline bool backend_is_scoped(const struct backend *backend)
{
	return backend && backend->owner != own_cluster && peer_is_scoped(backend->owner);
}

#define SCOPE_ATTEMPTS 128
/* A prime above SLOTS_MAX, so that no slot is tried twice. */
#define SCOPE_STRIDE 1000003

struct scope_search {
	struct slot_key slot;
	__u32 count;
	__u32 identity;
	__u32 found;
};

/* The bpf_loop callback for one slot. It is the last frame of a deep chain, so it calls nothing. */
static long scope_try_slot(__u32 attempt, struct scope_search *search)
{
	const __u32 *number = lazy_lookup(&slots_slot, &search->slot);
	const struct backend *backend = number ? backend_of(search->slot.service, number) : NULL;

	if (backend && (!backend_is_scoped(backend) || is_exported(backend->owner, 0, search->identity))) {
		search->found = *number;
		return 1;
	}
	search->slot.index = (search->slot.index + SCOPE_STRIDE) % search->count;
	return 0;
}

/* Returns the number of a backend in a group's first count slots that a pod with an
 * identity may reach, or 0. */
__noinline __u32 scope_find_backend(__u32 service, __u32 group, __u32 count, __u32 identity, __u32 hash)
{
	struct scope_search search = { .slot = { .service = service, .group = group }, count, identity };

	if (!count)
		return 0;
	search.slot.index = hash % count;
	bpf_loop(count < SCOPE_ATTEMPTS ? count : SCOPE_ATTEMPTS, scope_try_slot, &search, 0);
	return search.found;
}

/* Replaces the backend and *number that session_choose has returned for a hidden pod. This
 * cluster's active backends come first, then other peers', then this cluster's quarantined
 * ones. Without any, the backend stays, so that the drop has a reason. It also stays while a
 * strict order selects a cluster, because every other one is a standby. */
static __always_inline const struct backend *scope_replace_backend(const struct frontend *f,
								   const struct session_key *client, __u32 identity,
								   __u32 hash, __u32 *number)
{
	const struct service *s = service_of(f);
	struct session *session;
	__u32 found;

	if (!s)
		return NULL;
	if (f->split == SPLIT_STRICT && split_pick(f->service, 0))
		return lazy_lookup(&backends_slot, number);

	found = scope_find_backend(f->service, GROUP_LOCAL, s->count[GROUP_LOCAL], identity, hash);
	if (!found)
		found = scope_find_backend(f->service, GROUP_REMOTE, s->count[GROUP_REMOTE], identity, hash);
	if (!found)
		found = scope_find_backend(f->service, GROUP_LOCAL, s->quarantined[GROUP_LOCAL], identity, hash);
	if (found)
		*number = found;
	session = f->session_seconds ? lazy_lookup(&sessions_slot, client) : NULL;
	if (session)
		session->backend = *number;
	return lazy_lookup(&backends_slot, number);
}
