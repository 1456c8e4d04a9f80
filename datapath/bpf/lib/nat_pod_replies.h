/* The return path of nat_pods.h. */
#pragma once

#include "attempt_replies.h"
#include "cilium.h"
#include "endpoints.h"
#include "nat.h"
#include "nat_entries.h"
#include "nat_packet.h"
#include "net.h"
#include "protocols.h"

/* Gives the packet that nat_read has parsed the address that a pod connected to, if it is a
 * backend's reply. Returns an enum reply_fate, which keeps a REPLY_REFUSES in fate. */
__noinline int pod_nat_reply(struct __sk_buff *skb, __u32 fate)
{
	struct nat_work *work = nat_scratch();
	struct nat_packet *n;
	struct nat *reverse;

	if (!work)
		return fate;
	n = &work->packet;
	n->tuple.cluster = NAT_POD_REPLIES;
	reverse = nat_lookup(&n->tuple);
	if (!reverse)
		return fate;
	/* The backend opens a connection of its own, from its listening port. */
	if (is_syn(n) || (n->tuple.protocol == IPPROTO_UDP && nat_is_expired(reverse))) {
		nat_forget(&n->tuple);
		return fate;
	}

	/* may_answer_syn has passed over the ACK of a backend that has the ports in use. */
	if (!(reverse->state & NAT_ANSWERED) && (n->flags & (TCP_ACK | TCP_SYN | TCP_RST)) == TCP_ACK)
		fate = attempt_judge(skb, true);
	/* The SYN has moved on, so the ports are those of the other connection again. */
	if (fate == REPLY_ABANDONED) {
		nat_forget(&n->tuple);
		return REPLY_UNCHANGED;
	}
	if (fate != REPLY_REFUSES && !nat_track_reply(reverse, n))
		return fate;

	work->to = reverse->to;
	if (nat_translate(skb, n, &work->to))
		return REPLY_MALFORMED;

	/* For inside_pod. The verdict TC_ACT_OK replaces tc_index with the class. */
	if (beside_cilium) {
		skb->tc_index |= PORTS_TRANSLATED;
		skb->tc_classid = PORTS_TRANSLATED;
	}
	return fate == REPLY_REFUSES ? fate : REPLY_RESTORED;
}

/* Like pod_nat_reply, with the result of endpoint_judge_reply. Other pods pay one test.
 * Invalidates packet pointers. */
static __always_inline enum reply_fate endpoint_restore_source(struct __sk_buff *skb, const struct endpoint *ep,
							       enum reply_fate fate)
{
	return (ep->flags & ENDPOINT_NAT) && nat_read(skb) ? pod_nat_reply(skb, fate) : fate;
}
