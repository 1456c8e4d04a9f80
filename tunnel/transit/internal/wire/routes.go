package wire

import (
	"encoding/binary"
	"time"
)

// A cluster asks its hub about the clusters behind it with Reach frames on a
// link. The payload is one byte of flags and a list. Clusters are named by
// [IDOf], because their IDs need not be the same everywhere.

// MaxRoutes is the number of entries that keeps a response below any path MTU.
const MaxRoutes = 80

// RTTUnit is the resolution of [Route.RTT].
const RTTUnit = 100 * time.Microsecond

const (
	flagQuery    = 1
	flagResponse = 2
)

// RouteQuery asks whether the hub relays to a cluster.
type RouteQuery struct {
	Cluster NodeID
	// Busy is true if there is traffic, so that the hub probes its links faster.
	Busy bool
}

// Route is the response to a RouteQuery.
type Route struct {
	Cluster NodeID
	// ID names the cluster in the frames of this link. It is 0 unless the hub
	// relays to it.
	ID    uint8
	State RouteState
	// RTT is that between the hub and the cluster, in RTTUnit.
	RTT uint16
}

// RouteState is what a hub's transit node knows about a cluster.
type RouteState uint8

// The states. A receiver treats unknown ones as RouteDown.
const (
	RouteDenied  RouteState = iota + 1 // It does not relay for the cluster that asks.
	RouteUnknown                       // It does not relay for the other one.
	RouteDown                          // It has no working link.
	RouteTCP
	RouteUDP
)

// EncodeQueries returns the payload for up to MaxRoutes queries.
func EncodeQueries(queries []RouteQuery) []byte { return encodeList(flagQuery, queries) }

// EncodeRoutes returns the payload of a response.
func EncodeRoutes(routes []Route) []byte { return encodeList(flagResponse, routes) }

// DecodeQueries returns nil unless the payload has queries.
func DecodeQueries(payload []byte) []RouteQuery { return decodeList[RouteQuery](flagQuery, payload) }

// DecodeRoutes returns nil unless the payload is a response.
func DecodeRoutes(payload []byte) []Route { return decodeList[Route](flagResponse, payload) }

func encodeList[E RouteQuery | Route](flag byte, list []E) []byte {
	b, _ := binary.Append([]byte{flag}, binary.BigEndian, list) // Both types have a fixed size.
	return b
}

func decodeList[E RouteQuery | Route](flag byte, payload []byte) []E {
	if len(payload) == 0 || payload[0] != flag {
		return nil
	}
	list := make([]E, min((len(payload)-1)/binary.Size(new(E)), MaxRoutes))
	if _, err := binary.Decode(payload[1:], binary.BigEndian, list); err != nil {
		return nil
	}
	return list
}
