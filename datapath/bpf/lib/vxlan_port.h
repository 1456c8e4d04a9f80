/* Nodes may listen for VXLAN on different UDP ports, because a primary CNI
 * plugin can occupy the default one. The VXLAN device always sends to its own
 * port, and BPF cannot set another in the tunnel key, so the last program that
 * a packet passes rewrites it. */
#pragma once

#include "net.h"
#include "nodes.h"
#include "outer_headers.h"

/* Sets the destination port of a packet that is DATAGRAM_VXLAN to the node's.
 *
 * The source port, which is only a flow hash, absorbs the difference. The UDP
 * checksum therefore stays valid, whether it is absent, complete or offloaded,
 * and also if the packet is a first fragment. */
static __always_inline void set_vxlan_port(struct __sk_buff *skb, const struct datagram *d, const struct node *node)
{
	const __u16 port = node->vxlan_port;
	__be16 ports[2];
	__u32 source;

	if (!port || port == vxlan_port || !d->udp || bpf_skb_load_bytes(skb, d->udp, ports, sizeof(ports)))
		return;
	source = bpf_ntohs(ports[0]) + vxlan_port + (__u16)~port;
	source = (source & 0xffff) + (source >> 16);
	source = (source & 0xffff) + (source >> 16);
	ports[0] = bpf_htons(source);
	ports[1] = bpf_htons(port);
	bpf_skb_store_bytes(skb, d->udp, ports, sizeof(ports), 0);
}
