/* The agent's part in the connection tables; see ../../connsweep.go. It runs these programs
 * with a request in place of a packet. They are tc programs because they look up sockets,
 * and have objects of their own so that packets cannot overwrite their scratch space. */
#pragma once

#include "conn_ledger.h"
#include "conn_table.h"
#include "conn_tuple.h"
#include "net.h"

enum conn_job {
	/* Frees the slots from first to first + count whose connections have ended, and
	 * counts the open ones. */
	CONN_SWEEP,
	/* These two are followed by count keys. They give slots to the entries that have none,
	 * because they are older than the ledger or have lost a race, and delete those that
	 * have ended. */
	CONN_ADOPT_OPEN,
	CONN_ADOPT_REST,
};

enum conn_tally {
	TALLY_CLIENT, /* open connections by client */
	TALLY_BACKEND, /* NAT ports by backend */
	TALLY_PAIR, /* NAT ports by backend and client */
	TALLIES,
};

struct conn_peak {
	struct ip_addr client;
	__u32 count;
};

struct conn_request {
	__u32 job;
	__u32 ledger;
	__u32 first;
	__u32 count;
	__u32 round; /* The tallies add up over the requests of a round. */
	/* Each request adds to these: */
	__u32 open;
	__u32 kept; /* connections that keep their slot, or that still need one */
	__u32 pad;
	__u64 later; /* Tests add this to the time. */
	struct conn_peak peaks[TALLIES];
};

/* The agent runs one request at a time. */
struct conn_request request;

static struct {
	__u32 round;
	__u32 count;
} tallies[TALLIES][CONN_HOLDERS];

static __always_inline void conn_tally(const struct conn_work *w, enum conn_tally which, __u64 hash)
{
	OPAQUE(hash);
	hash %= CONN_HOLDERS;
	if (tallies[which][hash].round != request.round) {
		tallies[which][hash].round = request.round;
		tallies[which][hash].count = 0;
	}
	if (++tallies[which][hash].count > request.peaks[which].count) {
		request.peaks[which].count = tallies[which][hash].count;
		request.peaks[which].client = w->view.client;
	}
}

/* A table has three more functions that work on the view. NAME_review corrects a
 * phase by checks that are too slow for packets. NAME_is_main reports whether the key is a
 * main entry's, and deletes an entry whose partner is missing. NAME_set_slot writes the
 * current slot to the entry. */
typedef int (*conn_reviewer)(struct __sk_buff *skb, int phase);

static __always_inline void conn_sweep_slot(struct __sk_buff *skb, struct conn_work *w, conn_function inspect,
					    conn_function remove, conn_reviewer review)
{
	struct conn_slot *s = conn_current_slot(w);
	enum conn_phase phase;

	if (!s || s->holder == CONN_FREE)
		return;
	request.kept++;
	if (!conn_lock(w, s))
		return;
	phase = conn_examine(w, s, inspect);
	if (phase != CONN_GONE && phase != CONN_EXPIRED)
		phase = review(skb, phase);
	if (phase == CONN_EXPIRED)
		remove();
	if (phase == CONN_GONE || phase == CONN_EXPIRED) {
		request.kept--;
		conn_unlock(w, s, CONN_FREE);
		return;
	}
	conn_unlock(w, s, w->previous);
	if (conn_is_open(phase)) {
		request.open++;
		conn_tally(w, TALLY_CLIENT, w->previous);
	}
}

/* Locks a free slot, regardless of limits and shares. request.first is the ledger's size. */
static long conn_try_free_slot(__u32 attempt, void *unused)
{
	struct conn_work *w = conn_scratch();
	struct conn_slot *s;

	if (!w)
		return 1;
	w->slot = (__u64)bpf_get_prandom_u32() * request.first >> 32;
	w->previous = CONN_FREE;
	s = conn_current_slot(w);
	if (!s || __sync_val_compare_and_swap(&s->holder, CONN_FREE, CONN_LOCKED) != CONN_FREE)
		return 0;
	w->reserved = true;
	return 1;
}

/* Reports whether the viewed entry has its slot, or is just getting it. */
static __always_inline bool conn_has_slot(struct conn_work *w)
{
	const struct conn_slot *s;

	w->slot = w->view.slot;
	s = conn_current_slot(w);
	return s && s->holder != CONN_FREE &&
	       (s->holder == CONN_LOCKED || nat_tuple_equal(&s->key.tuple, &w->view.key.tuple));
}

static __always_inline void conn_adopt(struct __sk_buff *skb, struct conn_work *w, conn_function inspect,
				       conn_function remove, conn_reviewer review, conn_function is_main,
				       conn_function set_slot)
{
	enum conn_phase phase = inspect();
	bool wanted;

	if ((phase != CONN_GONE && conn_has_slot(w)) || !is_main() || phase == CONN_GONE)
		return;
	phase = review(skb, phase);
	if (phase == CONN_EXPIRED || conn_is_expired(phase, w->view.key.tuple.protocol, w->view.seen, w->now)) {
		remove();
		return;
	}
	/* One that has just had a packet may be waiting for a reply. */
	wanted = conn_is_open(phase) || ((phase == CONN_PENDING || phase == CONN_EXCHANGE) &&
					 !conn_is_idle(w->view.seen, w->now, CONN_LINGER));
	if (request.job == CONN_ADOPT_OPEN && !wanted) {
		request.kept++;
		return;
	}
	w->reserved = false;
	bpf_loop(CONN_PROBES, conn_try_free_slot, NULL, 0);
	if (w->reserved) {
		w->holder = conn_holder_of(&w->view.client);
		conn_commit(set_slot());
	} else if (!wanted) {
		remove();
	}
}

static __always_inline int conn_serve(struct __sk_buff *skb, long step(__u32, struct __sk_buff **))
{
	struct conn_work *w = conn_scratch();
	struct __sk_buff *context = skb;

	if (!w || bpf_skb_load_bytes(skb, ETH_HLEN, &request, sizeof(request)))
		return TC_ACT_SHOT;
	w->ledger = request.ledger;
	w->now = bpf_ktime_get_coarse_ns() + request.later;
	bpf_loop(request.count, step, &context, 0);
	return bpf_skb_store_bytes(skb, ETH_HLEN, &request, sizeof(request), 0) ? TC_ACT_SHOT : TC_ACT_OK;
}

/* Defines the program sweep_NAME. */
#define CONN_SWEEPER(name, key_type)                                                                         \
	static long name##_step(__u32 i, struct __sk_buff **skb)                                             \
	{                                                                                                    \
		const __u32 at = ETH_HLEN + sizeof(request) + i * sizeof(key_type);                          \
		struct conn_work *w = conn_scratch();                                                        \
                                                                                                             \
		if (!w)                                                                                      \
			return 1;                                                                            \
		w->slot = request.first + i;                                                                 \
		if (request.job == CONN_SWEEP)                                                               \
			conn_sweep_slot(*skb, w, name##_inspect, name##_remove, name##_review);              \
		else if (!bpf_skb_load_bytes(*skb, at, &w->view.key, sizeof(key_type)))                      \
			conn_adopt(*skb, w, name##_inspect, name##_remove, name##_review, name##_is_main,    \
				   name##_set_slot);                                                         \
		return 0;                                                                                    \
	}                                                                                                    \
	SEC("tc")                                                                                            \
	int sweep_##name(struct __sk_buff *skb)                                                              \
	{                                                                                                    \
		return conn_serve(skb, name##_step);                                                         \
	}
