/* The state and lifetime of the connections in masquerade_table.h. */
#pragma once

#include "masquerade_table.h"
#include "nat.h"
#include "nat_packet.h"
#include "net.h"
#include "protocols.h"

static __always_inline __u32 masquerade_now(void)
{
	return bpf_ktime_get_coarse_ns() >> MASQUERADE_TICK_SHIFT;
}

static __always_inline bool masquerade_is_closed(const struct masquerade *reverse)
{
	return reverse->reset | (reverse->pod_closed & reverse->remote_closed);
}

/* Reports whether another connection may take this one's port. */
static __always_inline bool masquerade_is_expired(const struct masquerade *reverse)
{
	const __u64 idle = (__u64)(masquerade_now() - reverse->tick) << MASQUERADE_TICK_SHIFT;

	if (masquerade_is_closed(reverse))
		return idle >= NAT_IDLE_CLOSED;
	return idle >= (reverse->answered ? NAT_IDLE_TCP : NAT_IDLE_UNANSWERED);
}

/* Deletes the connection that has a reverse key, unless it is established. */
static __always_inline void masquerade_retire(const struct nat_tuple *key)
{
	struct masquerade *reverse = bpf_map_lookup_elem(&masquerades, key);
	const struct masquerade *forward;
	struct nat_tuple sent;

	if (!reverse)
		return;
	reverse->queued = false;
	if (reverse->answered && !masquerade_is_closed(reverse))
		return;
	nat_tuple_reverse(&sent, key);
	sent.src = reverse->address;
	sent.sport = reverse->port;
	sent.cluster = NAT_POD_REQUESTS;
	forward = bpf_map_lookup_elem(&masquerades, &sent);
	if (forward && forward->port == key->dport)
		bpf_map_delete_elem(&masquerades, &sent);
	bpf_map_delete_elem(&masquerades, key);
}

/* Queues a reverse key, and retires the oldest one if there is no room. */
static __noinline void masquerade_enqueue(const struct nat_tuple *key)
{
	struct nat_tuple oldest;

	/* Another CPU may take the room. */
	for (int i = 0; i < 3; i++) {
		if (!bpf_map_push_elem(&masquerade_queue, key, BPF_ANY))
			return;
		if (!bpf_map_pop_elem(&masquerade_queue, &oldest))
			masquerade_retire(&oldest);
	}
}

/* Updates a connection's state for a packet. key is that of the reverse entry. */
static __always_inline void masquerade_touch(struct masquerade *reverse, const struct nat_tuple *key,
					     const struct nat_packet *n, bool from_pod, __u32 now)
{
	if (n->quoted)
		return;
	if (reverse->tick != now)
		reverse->tick = now;
	if (!from_pod && !reverse->answered)
		reverse->answered = true;
	if (!(n->flags & (TCP_SYN | TCP_FIN | TCP_RST))) {
		/* The pod has rejected the RST, whose sequence number we do not check. */
		if (from_pod && reverse->reset)
			reverse->reset = false;
		return;
	}
	if (n->flags & TCP_RST)
		reverse->reset = true;
	else if (n->flags & TCP_FIN)
		*(from_pod ? &reverse->pod_closed : &reverse->remote_closed) = true;
	else if (from_pod && masquerade_is_closed(reverse)) /* The pod uses its port again. */
		reverse->answered = reverse->pod_closed = reverse->remote_closed = reverse->reset = false;
	if (!reverse->queued && (!reverse->answered || masquerade_is_closed(reverse))) {
		reverse->queued = true;
		masquerade_enqueue(key);
	}
}

/* Reports whether the packet in the scratch space is a reply on a masqueraded connection,
 * and sets work->to to its translation. */
__noinline int masquerade_find_reply(void)
{
	struct nat_work *work = nat_scratch();
	struct masquerade *reverse;
	const struct nat_packet *n;

	if (!work)
		return false;
	n = &work->packet;
	if (n->tuple.protocol != IPPROTO_TCP || is_syn(n))
		return false;
	reverse = bpf_map_lookup_elem(&masquerades, &n->tuple);
	if (!reverse)
		return false;
	work->to = n->tuple;
	work->to.dst = reverse->address;
	work->to.dport = reverse->port;
	masquerade_touch(reverse, &n->tuple, n, false, masquerade_now());
	return true;
}
