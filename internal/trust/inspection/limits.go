package inspection

import (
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
	namespaceBytes, nodeBytes = 256 << 10, 3 << 20
	constraintBytes           = 16 << 10
)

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

// constraints returns the sorted domains of a node's CA. If they do not all fit,
// namespaces take turns, and problem says so.
func constraints(rules []*policy.Inspection) (all []string, problem string) {
	byNamespace := map[string][]*policy.Inspection{}
	for _, rule := range rules {
		byNamespace[rule.Namespace] = append(byNamespace[rule.Namespace], rule)
	}
	var queues [][]string
	for _, namespace := range slices.Sorted(maps.Keys(byNamespace)) {
		queues = append(queues, Domains(byNamespace[namespace]))
	}
	const encoding = 8 // bytes of DER around a name
	for size := 0; len(queues) > 0 && problem == ""; queues = queues[1:] {
		if next := queues[0]; len(next) > 0 {
			if size += len(next[0]) + encoding; size > constraintBytes {
				problem = fmt.Sprintf("the names of the node's policies exceed %d KiB: use wildcards", constraintBytes>>10)
			} else {
				all, queues = append(all, next[0]), append(queues, next[1:])
			}
		}
	}
	slices.Sort(all)
	return slices.Compact(all), problem
}
