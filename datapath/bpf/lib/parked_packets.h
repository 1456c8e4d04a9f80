/* Keeps a packet's payload on this node while its headers make a round trip; see
 * backend_confirmation.h. The tunnel may be unencrypted where the primary plugin's network is
 * not, and its MTU is smaller. */
#pragma once

#include "nat_packet.h"
#include "net.h"
#include "protocols.h"
#include "transport_checksum.h"

/* SYNs have a ring of their own, which no flood of datagrams overwrites. Its tickets have this bit. */
#define PARKED_SYN_TICKET 0x80000000
#define PARKED_DATAGRAM_SLOTS 1024
#define PARKED_SYN_SLOTS 256
#define PARKED_SLOTS (PARKED_DATAGRAM_SLOTS + PARKED_SYN_SLOTS)
#define PARKED_SLOT_BYTES 224
/* Enough for a jumbo frame. */
#define PARKED_SLOTS_PER_PACKET 42
/* The kernel's limit for UDP_SEGMENT. */
#define BATCH_DATAGRAMS_MAX 128

/* Where and how a packet continues. */
struct parking {
	__u64 since; /* in ns since boot */
	__u32 link; /* a pod's veth, the host's egress interface, or 0 to follow the host's routes */
	__u32 mark;
	__u16 len; /* from the transport header on, or 0 if the packet could not be kept */
	__u16 from_pod;
	__u32 pad;
};

/* A packet takes consecutive slots. Their tickets show whether later packets have overwritten them. */
struct parked_slot {
	__u64 ticket;
	struct parking parking; /* only in a packet's first slot */
	__u8 bytes[PARKED_SLOT_BYTES];
};

/* The two rings, and then an entry for each that counts its tickets. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, PARKED_SLOTS + 2);
	__type(key, __u32);
	__type(value, struct parked_slot);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} parked_packets SEC(".maps");

static __always_inline struct parked_slot *parked_slot_of(__u32 ticket)
{
	const __u32 index = ticket & PARKED_SYN_TICKET ? PARKED_DATAGRAM_SLOTS + ticket % PARKED_SYN_SLOTS
						       : ticket % PARKED_DATAGRAM_SLOTS;

	return bpf_map_lookup_elem(&parked_packets, &index);
}

/* Returns the number of bytes that belong into the slot for an offset. Linux 6.1 learns that it is
 * not 0 only from the addition. */
static __always_inline __u64 parked_slot_len(__u32 at, __u32 end)
{
	__u64 last = end - at - 1;

	OPAQUE(last);
	if (last >= PARKED_SLOT_BYTES)
		last = PARKED_SLOT_BYTES - 1;
	OPAQUE(last);
	return last + 1;
}

/* Copies the packet from an offset into one slot. Returns false if that fails. */
__noinline int parked_slot_fill(struct __sk_buff *skb, __u32 ticket, __u32 at, __u32 end)
{
	struct parked_slot *slot = parked_slot_of(ticket);
	const __u64 len = parked_slot_len(at, end);

	if (!slot)
		return false;

	*(volatile __u64 *)&slot->ticket = ticket;
	__builtin_memset(slot->bytes, 0, sizeof(slot->bytes));
	return !bpf_skb_load_bytes(skb, at, slot->bytes, len);
}

/* The reverse of parked_slot_fill. Adds the slot's bytes to *sum. */
__noinline int parked_slot_drain(struct __sk_buff *skb, __u32 ticket, __u32 at, __u32 *sum)
{
	struct parked_slot *slot = parked_slot_of(ticket);
	const __u64 len = parked_slot_len(at, skb->len);

	if (!slot || !sum || bpf_skb_store_bytes(skb, at, slot->bytes, len, 0))
		return false;

	*sum = bpf_csum_diff(NULL, 0, (__be32 *)slot->bytes, sizeof(slot->bytes), *sum);
	return *(volatile __u64 *)&slot->ticket == ticket;
}

/* Returns how many bytes of payload each datagram of a batch has, or 0 for a single packet. */
static __always_inline __u32 batch_step(const struct __sk_buff *skb, __u32 transport)
{
	return (transport & 0xff) == IPPROTO_UDP ? skb->gso_size : 0;
}

/* Returns the length of a packet from its transport header on, or that of a batch's first datagram. */
static __always_inline __u32 first_len(const struct __sk_buff *skb, __u32 transport)
{
	const __u32 step = batch_step(skb, transport);

	return step ? UDP_HEADER_LEN + step : skb->len - (transport >> 8);
}

/* Returns the number of slots that a packet takes, or each datagram of a batch. */
static __always_inline __u32 parked_slots_each(const struct __sk_buff *skb, __u32 transport)
{
	const __u32 slots = (first_len(skb, transport) + PARKED_SLOT_BYTES - 1) / PARKED_SLOT_BYTES;

	return slots <= PARKED_SLOTS_PER_PACKET ? slots : 1;
}

/* Returns the number of records that packet_park makes. No helper could make a batch of its headers
 * again, so each datagram gets its own. */
static __always_inline __u32 parked_count(const struct __sk_buff *skb, __u32 transport)
{
	const __u32 step = batch_step(skb, transport);

	return step ? (skb->len - (transport >> 8) - UDP_HEADER_LEN + step - 1) / step : 1;
}

/* Reserves consecutive slots, and returns the first one's ticket. */
__noinline int parked_slots_reserve(__u32 slots, __u32 tcp)
{
	const __u32 index = PARKED_SLOTS + tcp;
	struct parked_slot *counter = bpf_map_lookup_elem(&parked_packets, &index);
	const __u64 count = counter ? __sync_fetch_and_add(&counter->ticket, (__u64)slots) : 0;

	/* A packet's later tickets must not reach the bit. */
	return count % (PARKED_SYN_TICKET / 2) | (tcp ? PARKED_SYN_TICKET : 0);
}

/* Corrects the transport header in a record of len bytes. Not inlined, to keep its callers' frames small. */
static __noinline bool parked_header_fix(struct __sk_buff *skb, struct parked_slot *first, __u32 transport, __u32 len)
{
	/* The field may have been left to the hardware. */
	*(__be16 *)(first->bytes + checksum_offset(transport)) = 0;
	if (!batch_step(skb, transport))
		return true;

	/* A later datagram's header takes the place of the previous one's last bytes. */
	*(__be16 *)(first->bytes + UDP_LENGTH) = bpf_htons(len);
	return !bpf_skb_load_bytes(skb, transport >> 8, first->bytes, UDP_LENGTH);
}

/* Copies a packet from its transport header on, or the datagram of a batch that has an index.
 * transport is the result of alias_transport. Returns false if that fails. */
__noinline int packet_park(struct __sk_buff *skb, const struct packet *p, __u32 transport, __u32 ticket, __u32 index)
{
	const __u32 at = (transport >> 8) + index * batch_step(skb, transport);
	struct parked_slot *first = parked_slot_of(ticket);
	__u32 len = first_len(skb, transport);

	if (!p || !first)
		return false;
	if (len > skb->len - at)
		len = skb->len - at;

	first->ticket = ticket;
	first->parking.since = bpf_ktime_get_coarse_ns();
	first->parking.len = len <= PARKED_SLOTS_PER_PACKET * PARKED_SLOT_BYTES ? len : 0;
	if (!first->parking.len)
		return true;

	for (__u32 i = 0; i < PARKED_SLOTS_PER_PACKET && i * PARKED_SLOT_BYTES < len; i++) {
		if (!parked_slot_fill(skb, ticket + i, at + i * PARKED_SLOT_BYTES, at + len))
			return false;
	}

	/* A fragment's checksum is complete, and stays. */
	return p->fragment || parked_header_fix(skb, first, transport, len);
}

/* Completes a record with the way on. Returns false if there is none. */
__noinline int parking_set_way(struct __sk_buff *skb, __u32 ticket, __u32 link, __u32 from_pod)
{
	struct parked_slot *first = parked_slot_of(ticket);

	if (!first)
		return false;

	first->parking.link = link;
	first->parking.mark = skb->mark;
	first->parking.from_pod = from_pod;
	return true;
}

/* Returns the record of a parked packet, or NULL if it has been overwritten. */
static __always_inline const struct parking *parking_of(__u32 ticket)
{
	const struct parked_slot *first = parked_slot_of(ticket);

	return first && first->ticket == ticket ? &first->parking : NULL;
}

/* Makes the IP header state the packet's length. That of a batch states the whole batch's. */
static __noinline bool ip_length_store(struct __sk_buff *skb)
{
	const __u32 v4_field = ETH_HLEN + __builtin_offsetof(struct iphdr, tot_len);
	const __u32 v6_field = ETH_HLEN + __builtin_offsetof(struct ipv6hdr, payload_len);
	__be16 len = bpf_htons(skb->len - ETH_HLEN), stated;

	if (skb->protocol == bpf_htons(ETH_P_IPV6)) {
		len = bpf_htons(skb->len - ETH_HLEN - sizeof(struct ipv6hdr));
		return !bpf_skb_store_bytes(skb, v6_field, &len, sizeof(len), 0);
	}

	return !bpf_skb_load_bytes(skb, v4_field, &stated, sizeof(stated)) &&
	       !bpf_skb_store_bytes(skb, v4_field, &len, sizeof(len), 0) &&
	       !bpf_l3_csum_replace(skb, ETH_HLEN + __builtin_offsetof(struct iphdr, check), stated, len, sizeof(len));
}

/* Makes a packet of its returned headers again. Returns false if it is lost. */
__noinline int packet_unpark(struct __sk_buff *skb, const struct packet *p, __u32 transport, __u32 ticket)
{
	const struct parking *parking = parking_of(ticket);
	const __u32 at = transport >> 8;
	__u32 sum = 0, len;

	if (!p || !parking || !transport)
		return false;
	len = parking->len;
	if (!len || bpf_skb_change_tail(skb, at + len, 0) || !ip_length_store(skb))
		return false;

	for (__u32 i = 0; i < PARKED_SLOTS_PER_PACKET && i * PARKED_SLOT_BYTES < len; i++) {
		if (!parked_slot_drain(skb, ticket + i, at + i * PARKED_SLOT_BYTES, &sum))
			return false;
	}

	return p->fragment || checksum_store(skb, (const struct nat_addresses *)p, transport, at, sum);
}
