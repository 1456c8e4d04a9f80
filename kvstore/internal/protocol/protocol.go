// Package protocol has what Causeway's etcd server and its clients must agree on:
// response headers, limits and timeouts.
package protocol

import (
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/kvstore"
)

// DiskHeader is the response header with the free space, in bytes.
const DiskHeader = "causeway-disk-left"

// FilterHeader is in the response to a status request if the member has a Filter.
const FilterHeader = "causeway-filter"

// EmptyHeader marks the responses of a member that has no data and has not
// started etcd. Its value is the member's peer URL.
const EmptyHeader = "Causeway-Empty-Member"

// RootUser is the name of etcd's administrative user and role.
const RootUser = "root"

// DialTimeout limits a connection attempt, including the TLS handshake. It is
// short, because an attempt that began during packet loss waits for TCP's
// exponential backoff.
const DialTimeout = 3 * time.Second

// FlowWindow is the HTTP/2 flow control window of streams and connections, in
// bytes. It allows 20 MB/s at a round-trip time of 100 ms. By default gRPC
// estimates the window with a ping per message, which costs the receiver about
// as much as reading the message.
const FlowWindow = 2 << 20

// ListPage is the usual number of keys per page of a listing.
const ListPage = 1000

// NearlyFullPercent is the share of its quota above which a database is reported
// as nearly full.
const NearlyFullPercent = 80

const (
	// MaxCalls limits the concurrent requests and streams of any connection.
	MaxCalls = 512
	// LimitedCalls is that limit for a limited user, and LimitedWatches the number
	// of watches that it may create on one stream. An agent needs one stream with a
	// watch or two, and a few requests.
	LimitedCalls   = 32
	LimitedWatches = 64
	// LimitedKey is the longest key that a limited user may request, in bytes.
	// Causeway's keys are at most 700.
	LimitedKey = 2048
)

var PrefixEnd = clientv3.GetPrefixRangeEnd(kvstore.Prefix)

// PlainCause removes gRPC's wrapping from the error of a request with the given
// timeout, leaving the message of the operating system, TLS or etcd.
func PlainCause(err error, timeout time.Duration) string {
	s, ok := status.FromError(err)
	if !ok {
		return err.Error()
	}
	text := s.Message()
	if s.Code() == codes.DeadlineExceeded && !strings.Contains(text, "connection error") {
		return "no response within " + timeout.String()
	}
	if _, cause, ok := strings.Cut(text, "desc = "); ok {
		text = cause
	}
	if unquoted, err := strconv.Unquote(text); err == nil {
		text = unquoted
	}
	text = strings.TrimPrefix(text, "transport: Error while dialing: ")
	return strings.TrimPrefix(text, "transport: ")
}

const RejoinTimeout = 10 * time.Second
