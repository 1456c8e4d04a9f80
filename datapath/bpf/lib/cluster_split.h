/* Splits: how a Service divides new connections among clusters, by weight or in
 * order of priority.
 *
 * The choice has two steps, a cluster and then one of its active backends, so a
 * cluster's share does not depend on how many backends it has. Both maps are an
 * index over the Service's ordinary slots, which stay complete and apply when no
 * listed cluster has an active backend. */
#pragma once

#include "lazy_map.h"
#include "net.h"
#include "services.h"

#define SPLITS_MAX (64 * 1024)
/* As many as there are cluster IDs. */
#define SPLIT_CLUSTERS_MAX 255

/* A cluster in a Service's list. */
struct split {
	__u32 weight; /* 0 in an ordered list */
	__u32 backends; /* its number of cluster_slots */
	__u8 owner; /* its ID */
	__u8 pad[3];
};

/* By service and position in the list, from 0 without gaps. The group is 0. */
LAZY_MAP(splits, BPF_MAP_TYPE_HASH, BPF_F_NO_PREALLOC, SPLITS_MAX, struct slot_key, struct split);

/* The numbers of each listed cluster's active backends. The group is the cluster's ID. */
LAZY_MAP(cluster_slots, BPF_MAP_TYPE_HASH, BPF_F_NO_PREALLOC, SLOTS_MAX, struct slot_key, __u32);

struct split_draw {
	__u32 service;
	__u32 keep;
	__u32 total; /* of the weights so far */
	__u32 chosen;
};

/* The bpf_loop callback for one cluster of the list. */
static long split_consider(__u32 index, struct split_draw *draw)
{
	const struct slot_key at = { .service = draw->service, .index = index };
	const struct split *cluster = lazy_lookup(&splits_slot, &at);

	if (!cluster)
		return 1;
	if (!cluster->backends)
		return 0;
	if (!cluster->weight || cluster->owner == draw->keep) {
		draw->chosen = cluster->backends << 8 | cluster->owner;
		return 1;
	}
	/* Weighted reservoir sampling. It scales instead of taking a remainder, which
	 * would favor low values of a large total. */
	draw->total += cluster->weight;
	if ((__u64)bpf_get_prandom_u32() * draw->total >> 32 < cluster->weight)
		draw->chosen = cluster->backends << 8 | cluster->owner;
	return 0;
}

/* Picks a cluster that has active backends: the first of an ordered list, or one at
 * random by weight. If the cluster with the ID keep is among the candidates, it
 * wins. Returns the number of its backends << 8 | its ID, or 0 if there is none. */
__noinline __u32 split_pick(__u32 service, __u32 keep)
{
	struct split_draw draw = { .service = service, .keep = keep };

	bpf_loop(SPLIT_CLUSTERS_MAX, split_consider, &draw, 0);
	return draw.chosen;
}

/* Reports whether the frontend's split lets a backend's cluster have new connections. */
static __always_inline bool split_admits(const struct frontend *f, const struct backend *backend)
{
	__u32 cluster;

	if (!(f->flags & FRONTEND_SPLIT))
		return true;
	cluster = split_pick(f->service, backend->owner);
	return !cluster || (__u8)cluster == backend->owner;
}

/* Returns the number of a random backend of the cluster that split_pick returned, or 0. */
__noinline __u32 split_choose(__u32 service, __u32 cluster)
{
	struct slot_key slot = { .service = service, .group = cluster };
	const __u32 backends_of_cluster = cluster >> 8;

	if (!backends_of_cluster)
		return 0;
	for (int i = 0; i < CHOOSE_ATTEMPTS; i++) {
		const __u32 *number;

		slot.index = bpf_get_prandom_u32() % backends_of_cluster;
		number = lazy_lookup(&cluster_slots_slot, &slot);
		if (number && backend_of(service, number))
			return *number;
	}
	return 0;
}
