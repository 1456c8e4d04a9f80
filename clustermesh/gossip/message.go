package gossip

import (
	"crypto/ed25519"

	"causeway/identity"
)

// Types of the messages that members exchange besides memberlist's own. The
// type is the first byte, and the rest is CBOR.
const (
	msgDeltas       = 'd' // []Delta: updates
	msgSealed       = 's' // []Delta: sealed updates
	msgProbeRequest = 'a' // probeRequest: a request to probe a node
	msgObservation  = 'o' // observation: the response to a probeRequest
	msgPull         = 'p' // pull: a request for some signers' entries
)

// probeRequest asks another node to probe the subject's datapath for a while.
type probeRequest struct {
	_       struct{} `cbor:",toarray"`
	From    identity.NodeName
	Subject identity.NodeName
	// ReplyTo is the reply address, in the pool through which the request arrived.
	ReplyTo string
}

// observation is the result of a node's echoes to another node. It does not
// depend on synchronized clocks.
type observation struct {
	_        struct{} `cbor:",toarray"`
	From     identity.NodeName
	Subject  identity.NodeName
	Answered bool
	// Probes counts the failed probes since the last response, or since probing
	// began.
	Probes uint32
	// Stamp is the observer's time in nanoseconds. It prevents a replayed
	// observation from being treated as new.
	Stamp     int64
	Signature []byte
}

const observationContext = "causeway gossip observation v1\x00"

func (o *observation) signedBytes() []byte {
	unsigned := *o
	unsigned.Signature = nil
	return append([]byte(observationContext), encode(&unsigned)...)
}

func (o *observation) sign(key ed25519.PrivateKey) { o.Signature = ed25519.Sign(key, o.signedBytes()) }

func (o *observation) verify(key ed25519.PublicKey) error {
	if len(key) != ed25519.PublicKeySize || !ed25519.Verify(key, o.signedBytes(), o.Signature) {
		return ErrForged
	}
	return nil
}

// pull requests the entries of the signers whose digests differ.
type pull struct {
	_ struct{} `cbor:",toarray"`
	// ReplyTo is the reply address or, on an indirect path, CLUSTER/NODE.
	ReplyTo string
	Signers []identity.NodeName
}

// digest summarizes a member's copy of one signer's entries.
type digest struct {
	_      struct{} `cbor:",toarray"`
	Signer identity.NodeName
	Count  uint32
	// Hash is the XOR of the entries' hashes, so it is independent of their
	// order.
	Hash uint64
}

// state is exchanged in a push/pull sync, to find updates that gossip missed.
type state struct {
	_       struct{} `cbor:",toarray"`
	ReplyTo string
	Digests []digest
}

func message(kind byte, v any) []byte { return append([]byte{kind}, encode(v)...) }
