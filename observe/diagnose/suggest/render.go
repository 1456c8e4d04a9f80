package suggest

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"sigs.k8s.io/yaml"

	"causeway/policy"
)

// object is a part of a manifest.
type object = map[string]any

// render writes the policies as YAML documents, after a header of comments.
func (p *plan) render(summary string, warnings []string) ([]byte, error) {
	var out bytes.Buffer
	fmt.Fprintf(&out, "# %s\n# Once applied, the policies deny the selected pods' other traffic.\n", summary)
	for _, text := range warnings {
		fmt.Fprintf(&out, "# warning: %s\n", text)
	}
	subjects := p.sortedSubjects()
	for i, name := range policyNames(subjects) {
		s := subjects[i]
		metadata := object{"name": name, "namespace": p.o.Namespace}
		if p.o.Audit {
			metadata["annotations"] = object{policy.AuditAnnotation: "true"}
		}
		manifest := object{"kind": p.o.Kind, "metadata": metadata}
		if p.cilium() {
			manifest["apiVersion"], manifest["spec"] = "cilium.io/v2", p.ciliumSpec(s)
		} else {
			manifest["apiVersion"], manifest["spec"] = "networking.k8s.io/v1", p.networkPolicySpec(s)
		}
		text, err := yaml.Marshal(manifest)
		if err != nil {
			return nil, fmt.Errorf("writing policy %s: %w", name, err)
		}
		if i > 0 {
			out.WriteString("---\n")
		}
		if len(s.owners) > 0 {
			fmt.Fprintf(&out, "# For %s.\n", oneLine(listOf(s.owners)))
		}
		out.Write(text)
	}
	return out.Bytes(), nil
}

// maxLine limits a comment, in bytes before escaping.
const maxLine = 1000

// oneLine escapes all but printable ASCII, so that observed text can neither end a
// YAML comment nor control a terminal.
func oneLine(text string) string {
	if len(text) > maxLine {
		text = text[:maxLine] + "..."
	}
	var b strings.Builder
	for _, r := range text {
		if r >= ' ' && r <= '~' {
			b.WriteRune(r)
		} else {
			b.WriteString(strings.Trim(strconv.QuoteRuneToASCII(r), "'"))
		}
	}
	return b.String()
}

// namePrefix keeps a suggestion from replacing a policy that someone has written.
const namePrefix = "suggested-"

// policyNames returns a DNS label for each subject, made of its labels' values.
func policyNames(subjects []*subject) []string {
	const maxName, maxHash = 63, len("-12345678")
	names := make([]string, len(subjects))
	uses := map[string]int{}
	for i, s := range subjects {
		var words []string
		for _, key := range slices.Concat(nameLabels, partLabels, slices.Sorted(maps.Keys(s.labels))) {
			if word := strings.ToLower(s.labels[key]); word != "" && !slices.Contains(words, word) {
				words = append(words, word)
			}
		}
		names[i] = namePrefix + strings.NewReplacer("_", "-", ".", "-").Replace(cmp.Or(strings.Join(words, "-"), "pods"))
		uses[names[i]]++
	}
	for i, name := range names {
		if uses[name] > 1 || len(name) > maxName {
			hash := sha256.Sum256([]byte(subjects[i].labels.String()))
			names[i] = fmt.Sprintf("%s-%x", name[:min(len(name), maxName-maxHash)], hash[:4])
		}
	}
	return names
}

// entry is one item of a rule's list of peers.
type entry struct {
	kind peerKind
	// field is the list's name in Cilium's rules, without "from" or "to".
	field string
	// id sorts the entries of a kind, and is equal for equal values.
	id    string
	value any
}

// grant is an entry with a port.
type grant struct {
	entry
	port port
	// class separates the ports that cannot share a rule.
	class int
}

// group is one rule of a manifest.
type group struct {
	field string
	class int
	peers []any
	ports []port
}

// groupGrants returns a rule for each list of ports, with all peers of one field
// that have exactly those ports.
func groupGrants(grants []grant) (groups []*group) {
	samePeer := func(a, b grant) int {
		return cmp.Or(cmp.Compare(a.kind, b.kind), strings.Compare(a.id, b.id), cmp.Compare(a.class, b.class))
	}
	slices.SortFunc(grants, func(a, b grant) int { return cmp.Or(samePeer(a, b), comparePorts(a.port, b.port)) })
	byPorts := map[string]*group{}
	for len(grants) > 0 {
		first := grants[0]
		g := &group{field: grants[0].field, class: grants[0].class}
		for ; len(grants) > 0 && samePeer(first, grants[0]) == 0; grants = grants[1:] {
			g.ports = append(g.ports, grants[0].port)
		}
		g.ports = slices.Compact(g.ports)
		key := fmt.Sprint(g.field, g.class, g.ports)
		if byPorts[key] == nil {
			byPorts[key] = g
			groups = append(groups, g)
		}
		byPorts[key].peers = append(byPorts[key].peers, first.value)
	}
	return groups
}

// addressEntries returns an entry for each address of a rule.
func addressEntries(r *rule, value func(cidr string) any) (entries []entry) {
	for _, a := range r.addresses {
		cidr := netip.PrefixFrom(a, a.BitLen()).String()
		entries = append(entries, entry{kindWorld, "CIDR", fmt.Sprintf("%x", a.As16()), value(cidr)})
	}
	return entries
}

// peerLabels returns the labels of a selector, with the cluster if it is another.
func (p *plan) peerLabels(s *selector) map[string]string {
	labels := map[string]string{}
	maps.Copy(labels, s.labels)
	if s.cluster != p.cluster {
		labels[policy.ClusterLabel] = s.cluster
	}
	return labels
}

func matchLabels(labels map[string]string) object {
	if len(labels) == 0 {
		return object{}
	}
	return object{"matchLabels": labels}
}
