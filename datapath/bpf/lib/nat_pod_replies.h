/* The return path of nat_pods.h. */
#pragma once

#include "endpoints.h"
#include "nat.h"
#include "nat_entries.h"
#include "nat_packet.h"
#include "net.h"

/* Gives the packet that nat_read has parsed the address that a pod connected to, if it is a
 * backend's reply. Returns 1 if it was, 0 if not, and -1 if it is malformed. */
__noinline int pod_nat_reply(struct __sk_buff *skb)
{
	struct nat_work *work = nat_scratch();
	struct nat_packet *n;
	struct nat *reverse;

	if (!work)
		return 0;
	n = &work->packet;
	n->tuple.cluster = NAT_POD_REPLIES;
	reverse = nat_lookup(&n->tuple);
	if (!reverse)
		return 0;
	/* The backend opens a connection of its own, from its listening port. */
	if (is_syn(n) || (n->tuple.protocol == IPPROTO_UDP && nat_is_expired(reverse))) {
		nat_forget(&n->tuple);
		return 0;
	}
	if (!nat_track_reply(reverse, n))
		return 0;
	work->to = reverse->to;
	return nat_translate(skb, n, &work->to) ? -1 : 1;
}

/* Like pod_nat_reply. Other pods pay one test. Invalidates packet pointers. */
static __always_inline int endpoint_restore_source(struct __sk_buff *skb, const struct endpoint *ep)
{
	return (ep->flags & ENDPOINT_NAT) && nat_read(skb) ? pod_nat_reply(skb) : 0;
}
