/* External traffic to node ports and external IPs: tc ingress and egress on each
 * external interface, next to underlay.c on the underlay interface. Natively routed pod
 * traffic arrives here too. Other packets pass, subject to host policy. */
#include "lib/addresses.h"
#include "lib/announce.h"
#include "lib/backend_confirmation.h"
#include "lib/cilium.h"
#include "lib/drops.h"
#include "lib/external_frontends.h"
#include "lib/foreign_nat.h"
#include "lib/gateway.h"
#include "lib/host_addresses.h"
#include "lib/host_guard.h"
#include "lib/identity.h"
#include "lib/intercept.h"
#include "lib/masquerade_table.h"
#include "lib/nat_forward.h"
#include "lib/nat_packet.h"
#include "lib/nat_reply.h"
#include "lib/native.h"
#include "lib/native_receive.h"
#include "lib/net.h"
#include "lib/origins.h"
#include "lib/outer_headers.h"
#include "lib/pod_links.h"
#include "lib/policy_call.h"
#include "lib/real_addresses.h"
#include "lib/sender_questions.h"
#include "lib/sent_packets.h"
#include "lib/settings.h"
#include "lib/tunnel.h"
#include "lib/udp_host_stand_ins.h"
#include "lib/verdict.h"

/* Recognizes this node's tunnel packets over IPv4 without a map lookup. They are most of
 * its traffic, and need no NAT. */
__noinline int is_own_vxlan(struct __sk_buff *skb, int sent)
{
	const struct iphdr *ip = packet_start(skb) + ETH_HLEN;
	const struct udphdr *udp = (void *)(ip + 1);
	const __be32 *flags = (void *)(udp + 1);
	struct ip_addr own;

	if (skb->protocol != bpf_htons(ETH_P_IP) || (void *)(flags + 1) > packet_end(skb) ||
	    ip->protocol != IPPROTO_UDP || !ipv4_is_plain(ip))
		return false;
	own = ip_addr_v4(sent ? ip->saddr : ip->daddr);
	return udp->dest == bpf_htons(vxlan_port) && *flags == bpf_htonl(VXLAN_FLAGS) && ip_addr_is(&own, &node_address);
}

static __always_inline int pass_to_stack(struct __sk_buff *skb)
{
	if (guard_rejects(skb, ETH_HLEN, INGRESS))
		return drop(skb, DROP_NOT_A_ROUTER, INGRESS);
	if (chained_cluster && is_left_to_pod_link(skb, INGRESS))
		return PASS;
	if (setting(SETTING_HOST_STAND_INS) && is_own_vxlan(skb, false))
		return host_policy_call(skb, INGRESS, IDENTITY_WORLD);
	return host_receive(skb, IDENTITY_WORLD);
}

/* A primary plugin's bridge with an unknown name counts as an uplink. */
static __always_inline int pass_from_stack(struct __sk_buff *skb)
{
	if (chained_cluster && is_left_to_pod_link(skb, EGRESS))
		return PASS;
	return host_policy_call(skb, EGRESS, 0);
}

/* Returns the identity of the pod that has a packet's source, IDENTITY_WORLD for an outsider whose
 * address the policies need, or 0. This cluster's nodes are none, or their overlays' inner
 * packets would inherit the tag. */
static __noinline __u32 sender_at(const struct packet *p)
{
	const struct address *address = address_lookup(&p->src);
	__u32 pod;

	if (address && address->kind == ADDRESS_REMOTE && !identity_is_reserved(address->identity))
		return address->identity;

	pod = real_pod_at(&p->src);
	if (pod || p->version != 4 || (address && address->owner == own_cluster))
		return pod;
	return setting(SETTING_ORIGINS) & ORIGINS_OF_OUTSIDERS ? IDENTITY_WORLD : 0;
}

/* Chained mode: tags a packet with its origin, before kube-proxy can masquerade it. underlay.c
 * tags one whose source is masqueraded already, before or after this. Returns 0. */
__noinline int tag_origin(struct __sk_buff *skb)
{
	struct packet p;
	__u32 sender;

	if (!origins_are_used() || origin_get(skb) || is_own_vxlan(skb, false) || !packet_is_ip(skb) ||
	    !packet_parse(skb, &p) || is_tcp_data(skb, &p))
		return 0;

	sender = sender_at(&p);
	return sender ? origin_tag(skb, &p, sender, identity_cluster(sender) == own_cluster ? 0 : ORIGIN_SUSPECTED) : 0;
}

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
	if (may_need_question(skb) && !is_own_vxlan(skb, false) && (verdict = ask_for_sender(skb)) != PASS)
		return verdict == TC_ACT_SHOT ? drop(skb, DROP_NO_TUNNEL, INGRESS) : verdict;
	if (chained_cluster) {
		foreign_nat_from_outside(skb);
		tag_origin(skb);
	}
	/* A switch floods frames for unknown MACs, so those for other machines can arrive here. */
	if (!(native_ifindex || masquerading || outside_is_used()) || is_own_vxlan(skb, false) ||
	    skb->pkt_type != PACKET_HOST || packet_has_vlan(skb) || !packet_is_ip(skb) || !packet_parse(skb, &p))
		return pass_to_stack(skb);
	if (native_ifindex) {
		verdict = ip_addr_is(&p.dst, &node_address) ? PASS : native_receive(skb, &p);
		if (verdict != PASS)
			return verdict;
		if (!masquerading && !outside_is_used())
			return pass_to_stack(skb);
	}
	if (!chained_cluster || !is_left_to_pod_link(skb, INGRESS))
		host_policy_before_balance(skb, IDENTITY_WORLD);
	return balance(skb, &p, false, IDENTITY_WORLD, &verdict) ? verdict : pass_to_stack(skb);
}

/* Continues after host_policy_before_balance, for this program or the overlay's. */
SEC("tc")
int balance_allowed(struct __sk_buff *skb)
{
	struct nat_work *work = nat_scratch(); /* holds the headers, to save stack */
	bool tunneled = skb->ifindex == tunnel_ifindex;
	const __u32 sender = skb->cb[0];
	int verdict;

	/* Otherwise the compiler keeps a pointer to cb for a later write, which the verifier rejects. */
	OPAQUE(skb);
	if (!chained_cluster || !work || !packet_parse(skb, &work->headers))
		return PASS;
	if (skb->priority == INTERCEPT_TAG) { /* Its replies must pass the client's conntrack. */
		skb->priority = 0;
		tunneled = false;
	}
	return balance(skb, &work->headers, tunneled, sender, &verdict) ? verdict : PASS;
}

/* Reverse-translates the replies of host-network backends. Pods' replies are already translated. */
SEC("tc")
int to_outside(struct __sk_buff *skb)
{
	bool reply = false;
	struct packet p;
	__u32 link;
	int reason, verdict;

	if (skb->priority == REPLY_TAG) {
		skb->priority = 0;
		return PASS;
	}
	if (skb->protocol == bpf_htons(ETH_P_ARP) && !packet_has_vlan(skb))
		arp_hide_virtual(skb);
	if (is_own_vxlan(skb, true))
		return host_policy_call(skb, EGRESS, 0);
	if (guard_rejects(skb, ETH_HLEN, EGRESS))
		return drop(skb, DROP_NOT_A_ROUTER, EGRESS);
	if (escapes_tunnel(skb, ETH_HLEN))
		return drop(skb, DROP_UNENCRYPTED, EGRESS);
	reason = host_translate(skb);
	if (reason)
		return drop(skb, reason, EGRESS);
	if (!skb->ingress_ifindex)
		sent_by_host(skb);
	/* Elsewhere intercept.c does this, after the host's policy. Beside Cilium, the host has none of ours. */
	if (beside_cilium && (verdict = confirm_for_host(skb)) != PASS)
		return verdict;
	if (!outside_is_used() || packet_has_vlan(skb) || !packet_is_ip(skb) || !packet_parse(skb, &p))
		return pass_from_stack(skb);
	if (!nat_host_reply(skb, &p, &link, &reply))
		return drop(skb, DROP_MALFORMED, EGRESS);
	if (!reply)
		return pass_from_stack(skb);
	return link && link != skb->ifindex ? bpf_redirect_neigh(link, NULL, 0, 0) : PASS;
}

char _license[] SEC("license") = "Dual MIT/GPL";
