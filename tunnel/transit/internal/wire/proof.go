package wire

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"slices"
	"strings"
	"time"
)

// Stamp identifies one handshake attempt: 8 bytes of Unix time in milliseconds,
// and 8 random bytes. It lets a listener recognize a replay from the dialer's
// first message.
type Stamp [16]byte

// NewStamp returns a unique stamp for the given time.
func NewStamp(now time.Time) (s Stamp) {
	binary.BigEndian.PutUint64(s[:], uint64(now.UnixMilli()))
	_, _ = rand.Read(s[8:]) // It never fails.
	return s
}

// Within reports whether the stamp's time differs from now by at most d.
func (s Stamp) Within(d time.Duration, now time.Time) bool {
	at := int64(binary.BigEndian.Uint64(s[:]))
	return now.Add(-d).UnixMilli() <= at && at <= now.Add(d).UnixMilli()
}

// proofPrefix starts the ALPN entry that carries a proof. Listeners never select it.
const proofPrefix = "causeway-proof/"

// Proof returns the ALPN entry with which a ClientHello proves the key. TLS
// itself does so only after the listener's public-key operations.
func (k Key) Proof(s Stamp) string {
	mac := hmac.New(sha256.New, new(k.derive("tls proof"))[:])
	mac.Write(s[:])
	return proofPrefix + hex.EncodeToString(slices.Concat(s[:], mac.Sum(nil)[:16]))
}

// VerifyProof returns the stamp of the first proof among a ClientHello's ALPN
// entries, and whether that proof is valid. It may still be a replay.
func (k Key) VerifyProof(protocols []string) (s Stamp, ok bool) {
	for _, entry := range protocols {
		if text, found := strings.CutPrefix(entry, proofPrefix); found {
			raw, _ := hex.DecodeString(text) // An invalid one fails the comparison.
			copy(s[:], raw)
			return s, hmac.Equal([]byte(entry), []byte(k.Proof(s)))
		}
	}
	return s, false
}
