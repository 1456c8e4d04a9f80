/* Flow events for dropped packets. Drops are rare, so the packet is parsed again. */
#pragma once

#include "flowends.h"
#include "flowpacket.h"
#include "flowtable.h"

/* Makes w->fresh count the work's packet and nothing else. */
static __always_inline void flow_count_alone(struct flow_work *w, bool sent)
{
	struct flow_counts *total = &w->fresh.total;

	total->packets[HOW_SENT] = sent;
	total->packets[HOW_RECEIVED] = !sent;
	total->bytes[HOW_SENT] = sent ? w->len : 0;
	total->bytes[HOW_RECEIVED] = sent ? 0 : w->len;
}

/* Reports a drop, with the packet's sender as the source. Returns 0. */
__noinline int flow_drop(struct __sk_buff *skb, __u32 reason, __u32 direction)
{
	struct flow_work *w = flow_work_of_cpu();
	const bool sent = direction == EGRESS;
	bool is_ip;

	if (!w || !flow_may_report(reason))
		return 0;
	is_ip = flow_parse_network(skb, sent);
	if (is_ip)
		flow_parse_transport(skb, sent);
	w->fresh.state = sent ? w->flags << 8 : w->flags | STATE_INBOUND;
	if (is_ip) {
		flow_describe(skb, w);
	} else {
		__builtin_memset(&w->key, 0, sizeof(w->key));
		w->len = skb->len;
	}
	w->fresh.state &= ~(STATE_ENCRYPTED | STATE_REDIRECTED);
	flow_count_alone(w, sent);
	return flow_report(&w->key, &w->fresh, EVENT_DROPPED, reason, skb->ifindex);
}
