/* Pod traffic between the nodes of a chained cluster: tc egress on the uplinks and on the
 * primary plugin's tunnel devices, after outside.c.
 *
 * A packet gets here once the primary plugin and kube-proxy have routed, filtered and
 * translated it. With encryption, if it is for another node, and either address is a pod's,
 * it takes the tunnel instead of this device. overlay.c passes it to the other node's stack,
 * so their policies and conntrack see both directions on both nodes.
 *
 * If it has lost its pod's address, the other node learns of that pod; see lib/origins.h.
 * A datagram may have to return to its client first; see lib/held_netfilter.h. A host process's
 * packet may have to wait for its backend's node; see lib/backend_confirmation.h. */
#include "lib/addresses.h"
#include "lib/backend_confirmation.h"
#include "lib/backend_questions.h"
#include "lib/drops.h"
#include "lib/endpoints.h"
#include "lib/ethernet.h"
#include "lib/expected_backend.h"
#include "lib/held_netfilter.h"
#include "lib/identity.h"
#include "lib/intercept.h"
#include "lib/mss.h"
#include "lib/net.h"
#include "lib/node_activity.h"
#include "lib/nodes.h"
#include "lib/origins.h"
#include "lib/pmtu.h"
#include "lib/tunnel.h"
#include "lib/verdict.h"

volatile const __u8 encrypts_pods = 0;

/* Sets only the addresses of *p, from the IP header at offset. */
static __always_inline bool load_addresses(struct __sk_buff *skb, __u32 offset, struct packet *p)
{
	__be32 v4[2];

	if (skb->protocol == bpf_htons(ETH_P_IPV6))
		return !bpf_skb_load_bytes(skb, offset + __builtin_offsetof(struct ipv6hdr, saddr), p,
					   sizeof(p->src) + sizeof(p->dst));
	if (bpf_skb_load_bytes(skb, offset + __builtin_offsetof(struct iphdr, saddr), v4, sizeof(v4)))
		return false;
	p->src = ip_addr_v4(v4[0]);
	p->dst = ip_addr_v4(v4[1]);
	return true;
}

/* Returns the protocol in the IP header at offset, or -1 for a later fragment. */
static __noinline int load_protocol(struct __sk_buff *skb, __u32 offset)
{
	__u8 head[10];

	if (bpf_skb_load_bytes(skb, offset, head, sizeof(head)))
		return -1;
	if (skb->protocol == bpf_htons(ETH_P_IP))
		return (head[6] & 0x1f) || head[7] ? -1 : head[__builtin_offsetof(struct iphdr, protocol)];

	const __u8 next = head[__builtin_offsetof(struct ipv6hdr, nexthdr)];

	if (next != IPPROTO_FRAGMENT)
		return next;
	if (bpf_skb_load_bytes(skb, offset + sizeof(struct ipv6hdr), head, 4))
		return -1;
	return head[2] || (head[3] & 0xf8) ? -1 : head[0];
}

/* Identity 0 is that of a node's pod CIDR. */
static __always_inline bool is_pod_address(const struct address *address, enum address_kind kind)
{
	return address && address->kind == kind && (!address->identity || !identity_is_reserved(address->identity));
}

/* Reports whether a packet must not leave in plaintext. *node is then its destination,
 * or NULL if that is unknown.
 *
 * Only addresses decide, so that both directions take the same path, as stateful
 * firewalls between the nodes require. Traffic between nodes' own IPs passes: the tunnel
 * depends on it. */
static __always_inline bool must_encrypt(const struct packet *p, const struct node **node)
{
	const struct address *dst = address_lookup(&p->dst);
	const struct ip_addr *at;

	if (dst && dst->owner != own_cluster)
		return false;
	if (is_pod_address(dst, ADDRESS_REMOTE)) {
		at = &dst->tunnel;
	} else {
		at = intercept_lookup(INTERCEPT_NODE, &p->dst);
		if (!at)
			return intercept_lookup(INTERCEPT_CLOSED, &p->dst) && !endpoint_lookup(&p->dst);
		if (!endpoint_lookup(&p->src) && !is_pod_address(address_lookup(&p->src), ADDRESS_LOCAL))
			return false;
	}
	*node = node_lookup(at);
	return !*node || ((*node)->flags & NODE_INTERCEPTS);
}

/* Returns the node whose policies would miss a packet's origin, or NULL. A SYN that kube-proxy
 * has translated to a node's IP is for the host itself, such as an API server. */
static __noinline const struct node *node_to_tell(const struct packet *p, __u64 origin)
{
	const struct address *dst = address_lookup(&p->dst);

	if (!dst || dst->kind != ADDRESS_REMOTE || dst->owner != own_cluster)
		return NULL;
	if (endpoint_lookup(&p->src) && !origin_asks(origin))
		return NULL;
	if (dst->identity == IDENTITY_REMOTE_NODE && !(origin_bits(origin) & ORIGIN_FOR_NODES))
		return NULL;
	return node_lookup(&dst->tunnel);
}

/* Returns an ICMP error as if from the network, so that conntrack reverses any NAT. The
 * stack would drop one from its own address. */
static __noinline int reject_too_big(struct __sk_buff *skb, const struct packet *p, __u32 mtu)
{
	const struct icmp_error v4 = { ICMP_DEST_UNREACH, ICMP_FRAG_NEEDED, .mtu = bpf_htonl(mtu) },
				v6 = { ICMPV6_PKT_TOOBIG, .mtu = bpf_htonl(mtu) };

	if (!icmp_error_allowed(skb, p) || !(p->version == 4 ? icmp_write4(skb, p, &p->dst, v4, TOO_BIG_QUOTE)
							     : icmp_write6(skb, p, &p->dst, v6, TOO_BIG_QUOTE)))
		return TC_ACT_SHOT;
	return bpf_redirect(skb->ifindex, BPF_F_INGRESS);
}

static __always_inline bool write_header(struct __sk_buff *skb, const struct packet *p, enum intercept_purpose purpose,
					 __u64 origin)
{
	const struct endpoint *src = endpoint_lookup(&p->src);
	const struct intercept_header header = {
		.local = { 2 },
		.identity = src ? bpf_htonl(src->identity) : 0,
		.purpose = purpose,
		.origin_bits = origin_bits(origin) >> ORIGIN_BITS_SHIFT,
		.origin_word = bpf_htonl(origin),
		.protocol = skb->protocol,
	};

	return !bpf_skb_store_bytes(skb, 0, &header, sizeof(header), 0);
}

/* Sends a parsed packet to a node, and returns the tc verdict. */
static __noinline int divert(struct __sk_buff *skb, const struct packet *p, const struct node *node,
			     enum intercept_purpose purpose, __u64 origin)
{
	/* Pods keep the primary plugin's MTU, so a larger packet is fragmented inside
	 * WireGuard, and for a note's round trip. Linux does that only for an IPv4 tunnel. */
	const bool oversized = segment_len(skb, p) > node->mtu;

	if (oversized && !ip_addr_is_v4(&node->remote)) {
		record_drop(skb, DROP_TOO_BIG, EGRESS);
		return reject_too_big(skb, p, node->mtu);
	}
	if (purpose == INTERCEPT_DELIVER) {
		activity_sent(skb, p, node);
		mss_clamp(skb, p, node->mtu);
	}

	/* Other software's routing rules must not apply to the outer packet. */
	skb->mark = 0;
	skb->priority = 0;
	if (!write_header(skb, p, purpose, origin) || !tunnel_set_key(skb, node, INTERCEPT_VNI, oversized))
		return drop(skb, DROP_NO_TUNNEL, EGRESS);
	return forwarded(skb, EGRESS, bpf_redirect(tunnel_ifindex, 0));
}

/* Passes a packet, after a copy that comes through this program again. */
static __noinline int send_copy_ahead(struct __sk_buff *skb, __u64 origin)
{
	const __u32 priority = skb->priority;
	long failed;

	origin_set(skb, origin);
	skb->priority = INTERCEPT_COPY_TAG;
	failed = bpf_clone_redirect(skb, skb->ifindex, 0);

	skb->priority = priority;
	origin_clear(skb);
	return failed ? drop(skb, DROP_NO_TUNNEL, EGRESS) : PASS;
}

/* Cuts such a copy down to what origin_key reads, and sends it to a node. */
static __always_inline int send_headers(struct __sk_buff *skb, const struct packet *p, const struct node *node,
					__u64 origin)
{
	const __u32 transport = alias_transport(skb);
	/* The kernel keeps a pending checksum's field. */
	const __u32 kept = (transport & 0xff) == IPPROTO_SCTP ? 12 : 8;

	if (!transport || bpf_skb_change_tail(skb, (transport >> 8) + kept, 0))
		return drop(skb, DROP_MALFORMED, EGRESS);
	return divert(skb, p, node, INTERCEPT_HEADERS, origin);
}

/* Returns the node to which a held datagram returns, or NULL. */
static __noinline const struct node *node_of_client(const struct packet *p)
{
	const struct address *dst = address_lookup(&p->dst);
	const struct ip_addr *at;

	if (dst && dst->kind == ADDRESS_REMOTE)
		at = dst->owner == own_cluster ? &dst->tunnel : NULL;
	else
		at = held_source_node(&p->dst);
	return at ? node_lookup(at) : NULL;
}

/* Handles a datagram that asks for its backend, or is held. Returns PASS if it goes on as any other packet. */
static __noinline int turn_or_return(struct __sk_buff *skb, struct packet *p, __u64 origin, __u32 link_header_len)
{
	const struct address *dst = address_lookup(&p->dst);
	const struct node *node;

	if (origin_asks(origin) && !(is_pod_address(dst, ADDRESS_REMOTE) && dst->owner == own_cluster))
		return PASS;

	if ((!link_header_len && !packet_add_ethernet(skb)) || !packet_parse(skb, p))
		return drop(skb, DROP_MALFORMED, EGRESS);
	if (origin_asks(origin))
		return hold_at_remote_pod(skb, origin, dst ? dst->identity : 0);

	/* A note would apply to the backend's real replies too, so the datagram keeps its tag in the
	 * tunnel. It has taken that on its way here. */
	node = node_of_client(p);
	if (!node || (node->mode != NODE_WIREGUARD && node->mode != NODE_PLAIN))
		return drop(skb, DROP_NO_NODE, EGRESS);
	return divert(skb, p, node, INTERCEPT_DELIVER, origin);
}

/* Names the backend in a held datagram or a SYN-ACK to the peer's node that has sent the request over
 * the network. Returns PASS if the packet goes on as any other. */
static __noinline int name_backend_to_peer(struct __sk_buff *skb, const struct packet *p, __u64 origin, __u32 link_header_len)
{
	const bool is_held = origin_is_held(origin);

	if (!asked_peer_at(&p->dst) || (!is_held && load_protocol(skb, link_header_len) != IPPROTO_TCP))
		return PASS;
	if (!link_header_len && !packet_add_ethernet(skb))
		return TC_ACT_SHOT;
	return is_held ? ask_about_held(skb, origin) : ask_about_reply(skb, origin, link_header_len);
}

/* Returns the link on which a host's packet can continue after a round trip. A device that
 * takes its tunnel key from the packet, as Open vSwitch's do, would then get none. */
static __noinline __u32 resumable_link(struct __sk_buff *skb)
{
	struct ip_addr remote;
	__u32 vni;

	return tunnel_get_key(skb, &remote, &vni) ? 0 : skb->ifindex;
}

/* Like confirm_for_host, for any link. A packet can get an Ethernet header only if it does not pass. */
static __noinline int confirm_on_link(struct __sk_buff *skb, __u32 link_header_len)
{
	const struct bpf_sock *sk = skb->sk;
	struct packet p = {};
	__u32 backend;

	if (!sk || packet_has_vlan(skb) || !packet_is_ip(skb) || !load_addresses(skb, link_header_len, &p))
		return PASS;
	p.protocol = load_protocol(skb, link_header_len);
	if (p.protocol != IPPROTO_UDP && (p.protocol != IPPROTO_TCP || sk->state != BPF_TCP_SYN_SENT))
		return PASS;

	backend = socket_expects(skb, &p);
	if (!confirmation_is_due(&p, backend))
		return PASS;

	if ((!link_header_len && !packet_add_ethernet(skb)) || !packet_parse(skb, &p))
		return drop(skb, DROP_MALFORMED, EGRESS);
	return confirmation_request(skb, &p, backend, resumable_link(skb), false);
}

/* link_encrypts is set for the primary plugin's WireGuard device. */
static __always_inline int intercept(struct __sk_buff *skb, __u32 link_header_len, bool link_encrypts)
{
	const bool is_copy = link_encrypts && skb->priority == INTERCEPT_COPY_TAG;
	const __u64 origin = origin_get(skb);
	const struct node *node = NULL;
	struct packet p;
	bool encrypt;

	if (host_may_ask(skb)) {
		const int verdict = confirm_on_link(skb, link_header_len);

		if (verdict != PASS)
			return verdict;
	}

	if (!origin && !encrypts_pods)
		return PASS;

	/* An overlay's outer packet would inherit the tag. */
	origin_clear(skb);
	if (packet_has_vlan(skb) || !packet_is_ip(skb) || !load_addresses(skb, link_header_len, &p))
		return PASS;

	/* This link is a bridge, and the pod's veth follows. */
	if (origin && endpoint_lookup(&p.dst)) {
		origin_set(skb, origin);
		return PASS;
	}

	if (origin_bits(origin) & ORIGIN_OWN_POD) {
		const int verdict = name_backend_to_peer(skb, &p, origin, link_header_len);

		if (verdict != PASS)
			return verdict == TC_ACT_SHOT ? drop(skb, DROP_NO_TUNNEL, EGRESS) : verdict;
	}

	if (origin_bits(origin) & ORIGIN_ASKS) {
		const int verdict = turn_or_return(skb, &p, origin, link_header_len);

		if (verdict != PASS)
			return verdict;
	}

	encrypt = encrypts_pods && must_encrypt(&p, &node);
	if (!encrypt) {
		node = origin_is_needed(origin) ? node_to_tell(&p, origin) : NULL;
		if (!node)
			return PASS;

		/* A reassembled datagram has the tag of its first fragment. */
		const int protocol = load_protocol(skb, link_header_len);

		if (protocol < 0)
			return PASS;

		/* A round trip would expose the payload, and so would holding it. A SYN has none. */
		if (link_encrypts && !is_copy && node->mode == NODE_PLAIN && protocol != IPPROTO_TCP)
			return send_copy_ahead(skb, origin_without_asking(origin));
	}

	if ((!link_header_len && !packet_add_ethernet(skb)) || !packet_parse(skb, &p))
		return drop(skb, DROP_MALFORMED, EGRESS);
	if (is_copy && node && node->mode == NODE_PLAIN)
		return send_headers(skb, &p, node, origin);
	if (!encrypt && !origin_note_add(skb, &p, 0, skb->ifindex))
		return drop(skb, DROP_TABLE_FULL, EGRESS);
	if (!node || (node->mode != NODE_WIREGUARD && (encrypt || node->mode != NODE_PLAIN)))
		return drop(skb, DROP_UNENCRYPTED, EGRESS);
	return divert(skb, &p, node, encrypt ? INTERCEPT_DELIVER : INTERCEPT_NOTE, origin);
}

SEC("tc")
int intercept_l2(struct __sk_buff *skb)
{
	return intercept(skb, ETH_HLEN, false);
}

/* For devices without a link-layer header, such as Calico's tunl0. */
SEC("tc")
int intercept_l3(struct __sk_buff *skb)
{
	return intercept(skb, 0, false);
}

SEC("tc")
int intercept_wg(struct __sk_buff *skb)
{
	return intercept(skb, 0, true);
}

char _license[] SEC("license") = "Dual MIT/GPL";
