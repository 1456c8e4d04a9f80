/* UDP sockets that are connected to a Service. A socket connects once and may then send
 * forever, so the agent reconnects it when its backend is gone; see
 * ../../udpsockets.go. */
#pragma once

#include "net.h"

/* Not preallocated. Sockets beyond this limit keep their backend. */
#define UDP_PEERS_MAX (64 * 1024)

/* The translation that a socket got when it connected. */
struct udp_peer {
	struct ip_addr service;
	struct ip_addr backend;
	__be16 service_port;
	__be16 backend_port;
	__u32 process; /* the PID that connected it, in the initial PID namespace */
};

/* By socket cookie. Not an LRU map: every DNS lookup may add an entry, which would
 * evict those of long-lived sockets. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, UDP_PEERS_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u64);
	__type(value, struct udp_peer);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} udp_peers SEC(".maps");

/* Connecting a socket to this address and port 0 picks a new backend of its current
 * Service. It is 192.0.0.8, the dummy address of RFC 7600, which no host has. */
#define UDP_RECONNECT_ADDRESS 0xc0000008
