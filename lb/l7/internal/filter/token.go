package filter

import (
	"encoding/base64"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"causeway/lb/l7/internal/balance"
)

// token is the value of a session's cookie or header: "1.BASE64.SALT". It is not
// signed, because it can only select among the endpoints that a rule has anyway.
type token struct {
	// seed is the hash that chooses a backend and an endpoint where the session has
	// none. Concurrent first requests to a rule therefore agree.
	seed    uint64
	started time.Time
	// places has the oldest first. Rules that share a cookie each add theirs.
	places []place
}

// place is where a session is served.
type place struct {
	backend uint32 // see backend.tag
	// endpoint is a SessionID, or 0 for the endpoint that the seed selects.
	endpoint uint64
}

const (
	tokenPrefix = "1."
	// Sizes before encoding, in bytes.
	tokenHead, placeSize = 16, 12
	maxPlaces            = 8
)

func newToken(now time.Time) token { return token{seed: rand.Uint64(), started: now} }

// parseToken accepts any value. One in another format, such as another ingress
// controller's cookie, becomes the seed. Anything after a second dot is ignored.
func parseToken(value string, now time.Time) token {
	rest, ours := strings.CutPrefix(value, tokenPrefix)
	text, _, _ := strings.Cut(rest, ".")
	var raw []byte
	if ours && len(text) <= base64.RawURLEncoding.EncodedLen(tokenHead+maxPlaces*placeSize) {
		var err error
		if raw, err = base64.RawURLEncoding.DecodeString(text); err != nil {
			raw = nil
		}
	}

	if len(raw) < tokenHead || (len(raw)-tokenHead)%placeSize != 0 {
		return token{seed: balance.Hash([]byte(value)), started: now}
	}

	t := token{
		seed:    binary.BigEndian.Uint64(raw),
		started: time.UnixMilli(int64(binary.BigEndian.Uint64(raw[8:]))),
	}
	for p := range slices.Chunk(raw[tokenHead:], placeSize) {
		t.places = append(t.places, place{binary.BigEndian.Uint32(p), binary.BigEndian.Uint64(p[4:])})
	}
	return t
}

// set replaces a backend's place, or adds it.
func (t *token) set(p place) {
	if i := slices.IndexFunc(t.places, func(q place) bool { return q.backend == p.backend }); i >= 0 {
		t.places[i] = p
		return
	}
	t.places = append(t.places[max(0, len(t.places)+1-maxPlaces):], p)
}

// encode returns the value.
func (t *token) encode() string {
	raw := binary.BigEndian.AppendUint64(nil, t.seed)
	raw = binary.BigEndian.AppendUint64(raw, uint64(t.started.UnixMilli()))
	for _, p := range t.places {
		raw = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(raw, p.backend), p.endpoint)
	}
	return tokenPrefix + base64.RawURLEncoding.EncodeToString(raw)
}
