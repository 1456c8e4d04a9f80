/* The encryption guard: tc egress and ingress on the underlay interface. Unencrypted
 * VXLAN passes only between nodes that are configured for it. The other programs follow
 * the same rule, but this one enforces it regardless of them, the routes and the other
 * tables. Of other traffic it reads only the protocol, the port and the VXLAN flags, and
 * the length of a fragmented datagram.
 *
 * In chained mode it also applies the notes of lib/origins.h, for whose map outside.c has no room. */
#include <linux/if_ether.h>

#include "lib/net.h"

/* The length of the link-layer header in bytes: ETH_HLEN, or 0 on an L3 device. */
volatile const __u32 link_header_len = ETH_HLEN;

/* Returns the offset of the IP header. On an L3 device, the programs that run before these give
 * some arriving packets the header of lib/ethernet.h, which does not begin with an IP version. */
static __always_inline __u32 network_offset(const struct __sk_buff *skb)
{
	__u8 first;

	if (link_header_len)
		return link_header_len;
	if (bpf_skb_load_bytes(skb, 0, &first, sizeof(first)))
		return 0;
	return first >> 4 == 4 || first >> 4 == 6 ? 0 : ETH_HLEN;
}

#define FLOW_NETWORK_OFFSET network_offset(skb)

#include "lib/drops.h"
#include "lib/identity.h"
#include "lib/nodes.h"
#include "lib/origins.h"
#include "lib/outer_headers.h"
#include "lib/underlay_fragments.h"
#include "lib/verdict.h"
#include "lib/vxlan_port.h"

/* Packets whose first fragment was rejected, since later fragments have no port. The
 * kernel sends a packet's fragments back to back, so entries are needed only
 * briefly. */
#define REFUSED_MAX 4096

struct refused_key {
	struct ip_addr src;
	struct ip_addr dst;
	__u32 id;
};

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, REFUSED_MAX);
	__type(key, struct refused_key);
	__type(value, __u8);
} refused SEC(".maps");

/* Returns the other node if unencrypted VXLAN is allowed between the two addresses, or NULL. */
static __always_inline const struct node *plaintext_peer(const struct ip_addr *own, const struct ip_addr *other)
{
	const struct node *node = node_lookup(other);

	return node && node->mode == NODE_PLAIN && ip_addr_equal(&node->remote, other) &&
			       ip_addr_equal(&node->local, own)
		       ? node
		       : NULL;
}

/* Reports whether a node's mode has just changed, so that unencrypted packets may still arrive. */
static __always_inline bool is_changing_mode(const struct ip_addr *other)
{
	const struct node *node = node_lookup(other);

	return node && node->flags & NODE_EITHER && ip_addr_equal(&node->address, other);
}

/* Drops a packet, and arranges for its later fragments to be dropped too. */
static __always_inline int reject(struct __sk_buff *skb, const struct datagram *d, const struct refused_key *key)
{
	const __u8 present = 1;

	if (d->fragment)
		bpf_map_update_elem(&refused, key, &present, BPF_ANY);
	return drop(skb, DROP_UNENCRYPTED, EGRESS);
}

static __always_inline int later_fragment(struct __sk_buff *skb, const struct datagram *d,
					  const struct refused_key *key)
{
	if (!bpf_map_lookup_elem(&refused, key))
		return PASS;
	if (d->last)
		bpf_map_delete_elem(&refused, key);
	return drop(skb, DROP_UNENCRYPTED, EGRESS);
}

SEC("tc")
int to_underlay(struct __sk_buff *skb)
{
	struct datagram d = {};
	const struct node *node;
	struct refused_key key;
	enum datagram_kind kind;

	/* The L7 proxy reaches other nodes' host processes without the tunnel. Clear
	 * its tag, which a qdisc would take for a class ID. */
	identity_take_tag(skb);
	if (packet_has_vlan(skb))
		return PASS;
	kind = datagram_parse(skb, link_header_len, &d);
	if (d.fragment && d.udp)
		fragmented_record(skb, &d.dst, d.udp);
	if (kind == DATAGRAM_VXLAN && lacks_vxlan_header(skb, d.udp))
		kind = DATAGRAM_OTHER;
	if (kind == DATAGRAM_OTHER && !d.fragment)
		return PASS;
	key.src = d.src;
	key.dst = d.dst;
	key.id = d.id;
	switch (kind) {
	case DATAGRAM_VXLAN:
		node = plaintext_peer(&d.src, &d.dst);
		if (!node)
			return reject(skb, &d, &key);
		set_vxlan_port(skb, &d, node);
		return PASS;
	case DATAGRAM_FRAGMENT:
		return later_fragment(skb, &d, &key);
	default:
		/* A new packet that reuses the ID of a rejected one. */
		bpf_map_delete_elem(&refused, &key);
		return PASS;
	}
}

/* Not inlined, to keep the headers out of from_underlay's frame. */
static __noinline void recall_origin(struct __sk_buff *skb)
{
	struct packet p;

	if (link_header_len && setting(SETTING_ORIGINS) && packet_is_ip(skb) && packet_parse(skb, &p) &&
	    !is_tcp_data(skb, &p))
		origin_recall(skb, &p);
}

/* Later fragments pass: the kernel cannot reassemble them without the first. */
SEC("tc")
int from_underlay(struct __sk_buff *skb)
{
	struct datagram d = {};
	enum datagram_kind kind;

	if (packet_has_vlan(skb))
		return PASS;
	kind = datagram_parse(skb, network_offset(skb), &d);
	if (d.fragment && d.udp)
		fragmented_record(skb, &d.src, d.udp);
	if (chained_cluster && kind != DATAGRAM_VXLAN)
		recall_origin(skb);
	if (kind != DATAGRAM_VXLAN || plaintext_peer(&d.dst, &d.src) || is_changing_mode(&d.src) ||
	    lacks_vxlan_header(skb, d.udp))
		return PASS;
	return drop(skb, DROP_CLEARTEXT, INGRESS);
}

char _license[] SEC("license") = "Dual MIT/GPL";
