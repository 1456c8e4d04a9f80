/* Native routing: pod traffic within the cluster, without the tunnel.
 *
 * Such a packet carries no identity, and the address map may lag. So agents announce
 * their pods' identities to each other, and a packet is sent natively only if its
 * receiver has acknowledged the identity that the VNI would have. The agents write all
 * of these maps; see docs/develop/datapath.md#native-routing. */
#pragma once

#include "endpoints.h"
#include "net.h"

/* The underlay interface, or 0 if native routing is off. */
volatile const __u32 native_ifindex = 0;

/* The mark of a native reply to a host socket, which must arrive on the tunnel device to
 * pass reverse path filtering. */
#define MARK_NATIVE_REPLY 0xca00000a

#define NATIVE_PATHS_MAX (16 * 1024)
#define NATIVE_SOURCES_MAX (256 * 1024)

enum native_limit {
	/* The TTL of probes. Routers could use up one that is no higher. */
	NATIVE_HOPS = 32,
};

struct native_path {
	/* CLOCK_MONOTONIC in ns, for IPv4 and IPv6. Only a running agent extends it. */
	__u64 expires[2];
	__u8 macs[2 * ETH_ALEN]; /* of the next hop and of the underlay interface */
	/* Of the announcement that the node has acknowledged or, for a pod, of the first
	 * one with its identity. */
	__u32 generation;
	__u32 identity; /* a pod's, or 0 for a node */
};

/* Both ends of the paths: other nodes by underlay address, and this node's pods by IP.
 * They share a map, because a program can use only 64. A node that routes node ports
 * natively also has an entry for each of its pod-side addresses. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, NATIVE_PATHS_MAX + ENDPOINTS_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct ip_addr);
	__type(value, struct native_path);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} native_paths SEC(".maps");

struct native_source {
	struct ip_addr node; /* underlay address */
	__u32 identity;
};

/* The pods that other nodes have announced, by IP. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, NATIVE_SOURCES_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct ip_addr);
	__type(value, struct native_source);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} native_sources SEC(".maps");
