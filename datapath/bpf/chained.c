/* What a pod sends that another CNI plugin has connected: tc ingress on the node's end of its veth, ahead of the bridge or routes that the plugin has there. What
 * goes to another cluster is taken, with the pod's own address, before anybody translates it. All else passes. */
#include "lib/addresses.h"
#include "lib/drops.h"
#include "lib/endpoints.h"
#include "lib/net.h"
#include "lib/send.h"

SEC("tc")
int from_chained_pod(struct __sk_buff *skb)
{
	const __u32 mark = subject_take_mark(skb);
	const struct address *address;
	const struct endpoint *src;
	struct packet p;

	if (mark == MARK_FOR_PROXY)
		return subject_to_proxy(skb);
	if (packet_is_vlans(skb) || !packet_is_ip(skb) || !packet_parse(skb, &p))
		return PASS;
	address = address_lookup(&p.dst);
	if (!address || address->owner == own_cluster)
		return PASS;

	src = endpoint_lookup(&p.src);
	if (!src || src->ifindex != skb->ifindex)
		return drop(skb, DROP_SPOOFED_ADDRESS, EGRESS);
	if (__builtin_memcmp(p.mac, src->mac, ETH_ALEN))
		return drop(skb, DROP_SPOOFED_MAC, EGRESS);
	if (address->kind != ADDRESS_REMOTE)
		return drop(skb, DROP_UNUSED_ADDRESS, EGRESS);
	if ((src->flags & ENDPOINT_POLICY) && mark != MARK_JUDGED)
		return subject_judge(skb, EGRESS, src->identity);
	return send_from_pod(skb, &p, src, address);
}

char _license[] SEC("license") = "Dual MIT/GPL";
