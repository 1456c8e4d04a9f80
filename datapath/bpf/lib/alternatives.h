/* Chooses the backend to which a failed SYN moves.
 *
 * It samples the backends that a new connection could get, and those of the clusters and
 * zones that are merely less preferred. The one with the lowest penalty wins. */
#pragma once

#include "addresses.h"
#include "attempts.h"
#include "cilium.h"
#include "cluster_split.h"
#include "identity.h"
#include "lazy_map.h"
#include "maglev.h"
#include "net.h"
#include "node_activity.h"
#include "peer_scope.h"
#include "scratch.h"
#include "services.h"
#include "syn_timeouts.h"

/* A preferred cluster is left after four refusals, or once two of its nodes were silent. */
enum penalty {
	PENALTY_CLUSTER_REFUSED = 1,
	PENALTY_CLUSTER_SILENT = 2,
	PENALTY_RANK = 3, /* for each step down the preference */
	PENALTY_NODE_UNANSWERED = 16, /* by other connections' packets */
	PENALTY_BACKEND_REFUSED = 1024, /* before the latest silence; it may be listening by now */
	PENALTY_NODE_SILENT = 2048,
	PENALTY_BACKEND_SILENT = 2048,
	PENALTY_EXCLUDED = 1 << 20,
};

/* How many backends of a cluster or group are sampled. It goes on to the second number while
 * it has found only backends or nodes that have failed. */
#define SAMPLES 8
#define SAMPLES_MAX 256
/* A prime above SLOTS_MAX, so that no slot is sampled twice. */
#define SAMPLE_STRIDE 1000003

struct search {
	struct attempt attempt; /* a copy, which includes the current failure */
	struct failure current;
	struct frontend frontend;
	__u32 identity; /* the client's */
	__u32 seed;
	__u32 stays; /* the current backend wins if it is still eligible */
	__u32 rank; /* the penalty of the next cluster of the split */
	__u32 listed; /* a cluster of the split has backends */

	/* The slots that are being sampled. */
	struct slot_key slot;
	__u32 count;
	__u32 in_split;
	__u32 base; /* their penalty */

	__u32 penalty; /* of the best backend so far */
	__u32 number;
	struct backend backend;
};

SCRATCH_HOLDS(struct search);

static __always_inline struct search *search_scratch(void)
{
	return scratch_of(SCRATCH_ATTEMPT);
}

static __always_inline __u32 hash_address(const struct ip_addr *a, __u32 hash)
{
	const __u32 *words = (const __u32 *)a->bytes;

	for (int i = 0; i < 4; i++)
		hash = maglev_mix(hash ^ words[i]);
	return hash;
}

/* Describes a backend, except for the cause. */
static __noinline void failure_describe(struct failure *f, const struct ip_addr *backend, __be16 port)
{
	const struct address *address = address_lookup(backend);

	f->backend = hash_address(backend, port);
	f->cluster = address ? address->owner : own_cluster;
	f->node = 0;
	if (address && address->kind == ADDRESS_REMOTE)
		f->node = hash_address(&address->tunnel, 0) % 0xffff + 1;
}

/* Reports whether a backend's node has been sent packets for longer than a SYN's timeout since
 * it last replied. A node that has been idle looks like that for one RTT. */
static __noinline bool node_is_unanswered(const struct backend *backend)
{
	const struct address *address = address_lookup(&backend->address);
	const struct node_activity *activity;

	if (!address || address->kind != ADDRESS_REMOTE)
		return false;
	activity = bpf_map_lookup_elem(&node_activity, &address->tunnel);
	return activity && activity->sent_tcp > activity->replied + (jiffies_per_second >> syn_halvings(backend->owner));
}

/* Returns what the failure of a given age, from 0, holds against a backend. */
__noinline int failure_penalty(const struct failure *backend, __u32 age)
{
	const struct search *s = search_scratch();
	const struct failure *past;
	__u32 index, penalty;

	if (!s || !backend || age >= s->attempt.failed)
		return 0;
	index = s->attempt.failed - 1 - age;
	OPAQUE(index);
	past = &s->attempt.failures[index % ATTEMPT_FAILURES];
	if (past->cluster != backend->cluster || past->cause == FAILURE_CONTESTED)
		return 0;

	if (past->cause == FAILURE_REFUSED) {
		if (past->backend != backend->backend)
			return PENALTY_CLUSTER_REFUSED;
		return index >= s->attempt.round ? PENALTY_EXCLUDED : PENALTY_BACKEND_REFUSED;
	}

	penalty = PENALTY_CLUSTER_SILENT;
	if (past->node && past->node == backend->node)
		penalty += PENALTY_NODE_SILENT;
	if (past->backend == backend->backend)
		penalty += PENALTY_BACKEND_SILENT;
	return penalty;
}

/* Makes the backend in s->slot the best one, if it is. Returns its penalty. */
__noinline int search_consider(void)
{
	struct search *s = search_scratch();
	const struct backend *backend;
	struct failure candidate;
	const __u32 *number;
	__u32 penalty;

	if (!s)
		return PENALTY_EXCLUDED;
	number = s->in_split ? lazy_lookup(&cluster_slots_slot, &s->slot) : lazy_lookup(&slots_slot, &s->slot);
	backend = number ? backend_of(s->slot.service, number) : NULL;
	if (!backend || !replies_are_seen(backend->owner) || scope_hides(backend->owner, s->identity))
		return PENALTY_EXCLUDED;

	failure_describe(&candidate, &backend->address, backend->port);
	penalty = s->base;
	for (int age = 0; age < ATTEMPT_FAILURES; age++)
		penalty += failure_penalty(&candidate, age);
	if (!s->frontend.session_seconds && node_is_unanswered(backend))
		penalty += PENALTY_NODE_UNANSWERED;
	if (s->stays)
		penalty = candidate.backend == s->current.backend ? 0 : penalty + PENALTY_BACKEND_REFUSED;

	if (penalty < s->penalty) {
		s->penalty = penalty;
		s->number = *number;
		s->backend = *backend;
	}
	return penalty;
}

/* The bpf_loop callback for one slot. */
static long search_slot(__u32 sampled, void *unused)
{
	const __u32 penalty = search_consider();
	struct search *s = search_scratch();

	if (!s || penalty <= s->base)
		return 1;
	s->slot.index = (s->slot.index + SAMPLE_STRIDE) % s->count;
	return sampled >= SAMPLES && s->penalty < PENALTY_BACKEND_REFUSED;
}

/* Samples the first count slots of a group, or of a cluster of the split. Returns 0. */
__noinline int search_slots(__u32 in_split, __u32 group, __u32 count, __u32 base)
{
	struct search *s = search_scratch();

	if (!s || !count)
		return 0;
	s->slot = (struct slot_key){ .service = s->frontend.service, .index = s->seed % count, .group = group };
	s->count = count;
	s->in_split = in_split;
	s->base = base;
	bpf_loop(count < SAMPLES_MAX ? count : SAMPLES_MAX, search_slot, NULL, 0);
	return 0;
}

/* The bpf_loop callback for one cluster of the split. */
static long search_cluster(__u32 index, void *unused)
{
	struct search *s = search_scratch();
	struct slot_key at = { .index = index };
	const struct split *cluster;
	bool is_current;

	if (!s)
		return 1;
	at.service = s->frontend.service;
	cluster = lazy_lookup(&splits_slot, &at);
	if (!cluster)
		return 1;
	if (!cluster->backends)
		return 0;
	if (s->frontend.split != SPLIT_STRICT && scope_hides(cluster->owner, s->identity))
		return 0;
	s->listed = true;

	/* A move should disturb the weights as little as it can. */
	is_current = cluster->owner == s->current.cluster;
	search_slots(true, cluster->owner, cluster->backends,
		     cluster->weight && !is_current ? s->rank + PENALTY_RANK : s->rank);
	if (cluster->weight)
		return is_current && s->frontend.split == SPLIT_ORDER;
	s->rank += PENALTY_RANK;
	return s->frontend.split != SPLIT_PREFERENCE;
}

/* Samples a frontend's backends, and adds base to their penalties. */
static __always_inline void search_frontend(struct search *s, const struct frontend *f, __u32 base)
{
	const struct service *service = service_of(f);
	const __u32 *counts;

	if (!service)
		return;
	s->frontend = *f;
	s->rank = base;
	s->listed = false;
	if (f->flags & FRONTEND_SPLIT)
		bpf_loop(SPLIT_CLUSTERS_MAX, search_cluster, NULL, 0);
	if (s->listed && f->split != SPLIT_PREFERENCE)
		return;
	if (s->listed)
		s->rank += 2 * PENALTY_RANK;

	/* As in service_pick_slot, quarantined backends count if there are no others. */
	counts = service->count[GROUP_LOCAL] + service->count[GROUP_REMOTE] ? service->count : service->quarantined;
	search_slots(false, GROUP_LOCAL, counts[GROUP_LOCAL],
		     f->affinity == AFFINITY_REMOTE ? s->rank + PENALTY_RANK : s->rank);
	search_slots(false, GROUP_REMOTE, counts[GROUP_REMOTE],
		     f->affinity == AFFINITY_LOCAL ? s->rank + PENALTY_RANK : s->rank);
}
