/* Sends pods' packets straight to the underlay interface; see native.h. */
#pragma once

#include "drops.h"
#include "mss.h"
#include "nat.h"
#include "native.h"
#include "net.h"
#include "node_activity.h"
#include "nodes.h"
#include "outer_headers.h"
#include "protocols.h"
#include "verdict.h"

/* Reports whether a packet is of a kind that the probes cover. Networks commonly drop
 * the others. A pod's VLAN tag would select another network. */
static __always_inline bool native_carries(struct __sk_buff *skb, const struct packet *p, const struct node *node)
{
	const __u32 offset = ETH_HLEN + p->header_len;
	__be16 ports[2];
	__u8 type;

	if (p->fragment || p->hops <= NATIVE_HOPS || skb->vlan_present ||
	    (p->version == 4 && p->header_len != sizeof(struct iphdr)))
		return false;
	if (p->protocol == IPPROTO_TCP)
		return true;
	if (!ports_load(skb, offset, false, ports, NULL))
		return false;
	/* Either node's guard would take it for a tunnel packet; see underlay.c. */
	if (p->protocol == IPPROTO_UDP)
		return ports[1] != bpf_htons(vxlan_port) && ports[1] != bpf_htons(node->vxlan_port);
	type = bpf_ntohs(ports[0]) >> 8;
	if (p->version == 4)
		return p->protocol == IPPROTO_ICMP && (type == ECHO_REQUEST_V4 || type == ECHO_REPLY_V4);
	return p->protocol == IPPROTO_ICMPV6 && (type == ECHO_REQUEST_V6 || type == ECHO_REPLY_V6);
}

/* The counterpart of send_to_node. */
static __always_inline int native_send(struct __sk_buff *skb, const struct packet *p, const struct node *node,
				       const struct native_path *path)
{
	void *macs = packet_start(skb);

	if (macs + sizeof(path->macs) > packet_end(skb))
		return drop(skb, DROP_MALFORMED, EGRESS);
	__builtin_memcpy(macs, path->macs, sizeof(path->macs));
	if (!packet_decrement_ttl(skb, p))
		return drop(skb, DROP_TTL_EXPIRED, EGRESS);
	activity_sent(skb, p, node);
	mss_clamp(skb, p, node->mtu); /* The connection may return to the tunnel. */
	skb->priority = REPLY_TAG; /* Neither NAT nor host policy applies. */
	return forwarded(skb, EGRESS, bpf_redirect(native_ifindex, 0));
}
