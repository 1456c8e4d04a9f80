/* The return path of nat_pods.h. */
#pragma once

#include "endpoints.h"
#include "nat.h"
#include "nat_packet.h"
#include "net.h"

/* Gives a packet to a pod the address that the pod connected to, if it is a reply from a
 * backend. Returns 1 if it was, 0 if not, and -1 if it is malformed. */
__noinline int pod_nat_reply(struct __sk_buff *skb)
{
	struct nat_work *work = nat_scratch();
	struct nat_packet *n;
	struct nat *reverse;

	if (!work || !nat_read(skb))
		return 0;
	n = &work->packet;
	n->tuple.cluster = NAT_POD_REPLIES;
	reverse = bpf_map_lookup_elem(&nat, &n->tuple);
	if (!reverse)
		return 0;
	/* The backend opens a connection of its own, from its listening port. */
	if (is_syn(n) || (n->tuple.protocol == IPPROTO_UDP && nat_is_expired(reverse))) {
		bpf_map_delete_elem(&nat, &n->tuple);
		return 0;
	}
	nat_touch(reverse, n, false);
	work->to = reverse->to;
	return nat_translate(skb, n, &work->to) ? -1 : 1;
}

/* Like pod_nat_reply. Other pods pay one test. Invalidates packet pointers. */
static __always_inline int endpoint_restore_source(struct __sk_buff *skb, const struct endpoint *ep)
{
	return ep->flags & ENDPOINT_NAT ? pod_nat_reply(skb) : 0;
}
