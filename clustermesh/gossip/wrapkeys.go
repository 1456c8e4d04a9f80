package gossip

import (
	"bytes"
	"crypto/ecdh"
	"crypto/hpke"
	"crypto/sha256"
	"slices"

	"causeway/identity"
)

// A cluster has a wrapping key for each reader, which all its nodes derive from the
// cluster's seal secret. Its speakers send these keys with HPKE (RFC 9180), so that
// HPKE's 80 bytes per reader are not added to every entry.

var sealKEM = hpke.DHKEM(ecdh.X25519())

// maxReceivedKeys covers a change of both clusters' secrets.
const maxReceivedKeys = 2 * maxReaderKeys

// maxGrants is the size of the grants in the largest mesh, in bytes.
const maxGrants = maxSlots * 128

// grant is a wrapping key for one reader.
type grant struct {
	_ struct{} `cbor:",toarray"`
	// Reader is the reader's public key.
	Reader []byte
	Box    []byte
}

// epoch is a seal secret and its HPKE key pair.
type epoch struct {
	secret  []byte
	private hpke.PrivateKey
	public  string
}

func (e epoch) id() string { return Fingerprint([]byte(e.public)) }

func (e epoch) wrappingKey(reader string) []byte {
	return mac(e.secret, []byte("causeway gossip wrap v2\x00"+reader))
}

// wrapKeys holds the wrapping keys of this cluster, and those that peers have granted it.
type wrapKeys struct {
	// epochs has the latest epoch and the previous one. Entries are sealed in active.
	epochs []epoch
	active epoch
	// received has the latest keys by cluster and speaker.
	received map[string]map[string][][]byte
}

func (w *wrapKeys) setSecret(secret []byte) (changed bool) {
	if len(secret) != keySize || (len(w.epochs) > 0 && bytes.Equal(w.epochs[0].secret, secret)) {
		return false
	}
	private, err := sealKEM.DeriveKeyPair(secret)
	if err != nil {
		panic(err) // any 32 bytes are valid
	}
	next := epoch{slices.Clone(secret), private, string(private.PublicKey().Bytes())}
	w.epochs = append([]epoch{next}, w.epochs[:min(len(w.epochs), 1)]...)
	return true
}

// grantsKey is among the keys of the signer's sealed entries, whose names are hexadecimal.
func grantsKey(signer identity.NodeName) string { return sealedPrefix(signer) + "keys" }

func (d *Delta) isGrants() bool { return d.kind() == kindSealed && d.Key == grantsKey(d.Signer()) }

// isObsoleteGrants reports whether d has grants from before its signer got a new
// signing key. Unless that node still seals entries, it never replaces them.
func (d *Delta) isObsoleteGrants(signer identity.Node) bool {
	return d.isGrants() && d.Incarnation < signer.Version.Incarnation && d.verify(signer.GossipKey) != nil
}

func grantInfo(sender string) []byte { return []byte("causeway gossip grant v2\x00" + sender) }

// grants returns the value of a grants delta. It skips invalid public keys.
func (w *wrapKeys) grants(cluster string, readers []string) []byte {
	var all []grant
	for _, reader := range readers {
		public, err := sealKEM.NewPublicKey([]byte(reader))
		if err != nil {
			continue
		}
		key := w.active.wrappingKey(reader)
		if box, err := hpke.Seal(public, hpke.HKDFSHA256(), hpke.AES128GCM(), grantInfo(cluster), key); err == nil {
			all = append(all, grant{Reader: []byte(reader), Box: box})
		}
	}
	return encode(all)
}

// receive stores the keys for this cluster from a verified grants delta.
func (w *wrapKeys) receive(d *Delta) {
	var all []grant
	if decode(d.Value, &all) != nil {
		return
	}
	for _, e := range w.epochs {
		i := slices.IndexFunc(all, func(g grant) bool { return string(g.Reader) == e.public })
		if i < 0 {
			continue
		}
		key, err := hpke.Open(e.private, hpke.HKDFSHA256(), hpke.AES128GCM(), grantInfo(d.Cluster), all[i].Box)
		if err != nil || len(key) != sha256.Size {
			continue
		}
		if w.received[d.Cluster] == nil {
			w.received[d.Cluster] = map[string][][]byte{}
		}
		keys := [][]byte{key}
		keys = append(keys, subtractKeys(w.received[d.Cluster][d.Node], keys)...)
		w.received[d.Cluster][d.Node] = keys[:min(len(keys), maxReceivedKeys)]
	}
}

// from returns the keys with which a cluster may have wrapped an entry for this one.
func (w *wrapKeys) from(cluster string, own bool) (keys [][]byte) {
	if own {
		for _, e := range w.epochs {
			keys = append(keys, e.wrappingKey(e.public))
		}
	}
	for _, granted := range w.received[cluster] {
		keys = append(keys, subtractKeys(granted, keys)...)
	}
	return keys
}

// prune drops the keys from nodes that are not in known.
func (w *wrapKeys) prune(known map[identity.NodeName]identity.Node) {
	for cluster, speakers := range w.received {
		for node := range speakers {
			if _, ok := known[identity.NodeName{Cluster: cluster, Node: node}]; !ok {
				delete(speakers, node)
			}
		}
		if len(speakers) == 0 {
			delete(w.received, cluster)
		}
	}
}

// wrapPad returns the mask and the hint of a slot. digest is the box's, so that no mask
// is used twice.
func wrapPad(key []byte, digest [sha256.Size]byte) []byte { return mac(key, digest[:])[:slotSize] }
