/* What comes from outside of the cluster to a node port or an external IP: tc ingress and egress on each link that such
 * packets come by, on the underlay's beside the guard. Other packets pass, if the node's policies let them. */
#include "lib/announce.h"
#include "lib/balance.h"
#include "lib/flowtrack.h"
#include "lib/identity.h"
#include "lib/natanswer.h"
#include "lib/net.h"
#include "lib/outside.h"

SEC("tc")
int from_outside(struct __sk_buff *skb)
{
	struct packet p;
	int verdict;

	if (skb->protocol != bpf_htons(ETH_P_IP) && gateway_is_used()) {
		verdict = announce_respond(skb);
		if (verdict != PASS)
			return verdict;
	}
	/* What is another machine's comes along where a switch does not know whose it is. */
	if (!outside_is_used() || skb->pkt_type != PACKET_HOST || packet_is_vlans(skb) || !packet_is_ip(skb) || !packet_parse(skb, &p))
		return node_judge(skb, INGRESS, IDENTITY_WORLD);
	return balance(skb, &p, false, IDENTITY_WORLD, &verdict) ? verdict : node_judge(skb, INGRESS, IDENTITY_WORLD);
}

/* Answers of backends that are this node itself; those of pods are translated already. */
SEC("tc")
int to_outside(struct __sk_buff *skb)
{
	bool answer = false;
	struct packet p;
	__u32 link;

	if (skb->priority == ANSWER_TAG) {
		skb->priority = 0;
		return PASS;
	}
	if (skb->protocol == bpf_htons(ETH_P_ARP) && !packet_is_vlans(skb))
		arp_hide_virtual(skb);
	if (!outside_is_used() || packet_is_vlans(skb) || !packet_is_ip(skb) || !packet_parse(skb, &p))
		return node_judge(skb, EGRESS, 0);
	if (!nat_own_answer(skb, &p, &link, &answer))
		return drop(skb, DROP_MALFORMED, EGRESS);
	if (!answer)
		return node_judge(skb, EGRESS, 0);
	return link && link != skb->ifindex ? bpf_redirect_neigh(link, NULL, 0, 0) : PASS;
}

char _license[] SEC("license") = "Dual MIT/GPL";
