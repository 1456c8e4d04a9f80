package inspection

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"causeway/policy"
)

// A response has to fit in one gRPC message and in one request's time, and a
// node's CA in the next request. Each namespace gets only a share of that, so
// that one tenant cannot stop renewal and revocation for the others.
const (
	namespaceUses, nodeUses   = 64, 1024
	namespaceBytes, nodeBytes = 1 << 20, 3 << 20 // A bundle of public CAs has about 220 KiB.
	constraintBytes           = 16 << 10
)

// digestSize keeps [Request.Held] within 8 KiB.
const digestSize = 8

func digest(use policy.SecretUse) [digestSize]byte {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", []string{
		use.From, string(use.Purpose), use.Namespace, use.Name, use.TrustedCA, use.Certificate, use.PrivateKey,
	}))
	return [digestSize]byte(sum[:])
}

// Held identifies the usable Secrets, in the order in which they were admitted.
func (r *Response) Held() (digests []byte) {
	for _, s := range r.Secrets {
		if s.Problem == "" {
			d := digest(s.Use)
			digests = append(digests, d[:]...)
		}
	}
	return digests
}

// heldFirst moves the references that a node already has to the front, so that
// the limits reject a new one, even if an older policy has added it.
// After an agent restart, older policies come first, or without Kubernetes those that sort
// first by name.
func heldFirst(uses []policy.SecretUse, held []byte) []policy.SecretUse {
	places := map[[digestSize]byte]int{}
	for i := 0; i+digestSize <= len(held); i += digestSize {
		places[[digestSize]byte(held[i:])] = i - len(held) // negative, so before all others
	}
	rank := map[policy.SecretUse]int{}
	for _, use := range uses {
		rank[use] = places[digest(use)]
	}
	slices.SortStableFunc(uses, func(a, b policy.SecretUse) int { return rank[a] - rank[b] })
	return uses
}

// budget counts a node's Secrets, by the namespace of their policies.
type budget struct {
	uses, bytes       map[string]int
	allUses, allBytes int
}

// admit counts a reference. Beyond the limit it returns an error, and for all but
// a namespace's first such reference also omit.
func (b *budget) admit(use policy.SecretUse) (omit bool, err error) {
	n := b.uses[use.From]
	if n < namespaceUses && b.allUses < nodeUses {
		b.uses[use.From]++
		b.allUses++
		return false, nil
	}
	b.uses[use.From] = namespaceUses + 1
	return n > namespaceUses, reject("a node gets at most %d Secret references per namespace, and %d in all", namespaceUses, nodeUses)
}

// charge counts a Secret as it is encoded.
func (b *budget) charge(s Secret) error {
	text, err := json.Marshal(s)
	if err != nil {
		return err
	}
	if b.bytes[s.Use.From]+len(text) > namespaceBytes || b.allBytes+len(text) > nodeBytes {
		return reject("a node gets at most %d KiB of Secrets per namespace, and %d MiB in all", namespaceBytes>>10, nodeBytes>>20)
	}
	b.bytes[s.Use.From] += len(text)
	b.allBytes += len(text)
	return nil
}

// constraints returns the sorted domains of a node's CA, or only [AnyName]. If they
// do not all fit, namespaces take turns, and problem says so. current is the node's
// CA certificate.
//
// A node's CA is valid for no IP address, and is renewed after 8 of its 24 hours. The proxy
// issues a name's certificate once the origin has proven the name, and it expires with the CA.
func constraints(rules []*policy.Inspection, current []byte) (all []string, problem string) {
	if slices.Contains(Domains(rules), AnyName) {
		return []string{AnyName}, ""
	}
	held := map[string]bool{}
	if ca, err := x509.ParseCertificate(current); err == nil {
		for _, domain := range ca.PermittedDNSDomains {
			held[domain] = true
		}
	}
	byNamespace := map[string][]*policy.Inspection{}
	for _, rule := range rules {
		byNamespace[rule.Namespace] = append(byNamespace[rule.Namespace], rule)
	}
	var queues [][]string
	for _, namespace := range slices.Sorted(maps.Keys(byNamespace)) {
		queues = append(queues, domainsBySeniority(byNamespace[namespace], held))
	}
	const encoding = 8 // bytes of DER around a name
	for size := 0; len(queues) > 0 && problem == ""; queues = queues[1:] {
		if next := queues[0]; len(next) > 0 {
			size += len(next[0]) + encoding
			if size > constraintBytes {
				problem = fmt.Sprintf("the names of the node's policies exceed %d KiB: use wildcards", constraintBytes>>10)
			} else {
				all = append(all, next[0])
				queues = append(queues, next[1:])
			}
		}
	}
	slices.Sort(all)
	return slices.Compact(all), problem
}

// domainsBySeniority returns the domains that the node's CA has, and then the
// others in the order of their rules.
func domainsBySeniority(rules []*policy.Inspection, held map[string]bool) []string {
	var old, added []string
	seen := map[string]bool{}
	for i := range rules {
		for _, domain := range Domains(rules[i : i+1]) {
			switch {
			case seen[domain]:
			case held[domain]:
				old = append(old, domain)
			default:
				added = append(added, domain)
			}
			seen[domain] = true
		}
	}
	return append(old, added...)
}
