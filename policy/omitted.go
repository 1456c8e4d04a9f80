package policy

import (
	"fmt"
	"hash/crc32"
	"slices"
	"strings"

	"causeway/identity"
)

// An identity may lack some of its pods' labels. As for a Stranger, the result fails
// closed: a label that may be omitted meets every requirement of a deny rule.

// The volatile labels vary between a workload's revisions, or between its pods.
// Identities are per workload, and so omit them unless a policy in the pod's own cluster
// uses them. See https://kubernetes.io/docs/reference/labels-annotations-taints/.
var (
	revisionLabels = []string{"pod-template-hash", "controller-revision-hash", "pod-template-generation"}
	perPodLabels   = []string{
		"statefulset.kubernetes.io/pod-name", "apps.kubernetes.io/pod-index",
		"batch.kubernetes.io/job-completion-index", "batch.kubernetes.io/job-name",
		"batch.kubernetes.io/controller-uid", "job-name", "controller-uid",
	}
)

// IsVolatile reports whether identities omit a label unless a policy uses it.
func IsVolatile(key string) bool { return isRevision(key) || slices.Contains(perPodLabels, key) }

func isRevision(key string) bool { return slices.Contains(revisionLabels, key) }

// OmittedLabel is the identity label that lists the omitted keys; see [ListOmitted].
const OmittedLabel = "causeway.io/omitted"

// digestSize is the length of a key's digest. A label value has room for maxDigests of them.
// A collision can only make a deny rule match more pods.
const (
	digestSize = 4
	maxDigests = 15
)

// omittedMany replaces a list that is too long. Any label that the identity lacks may be omitted.
const omittedMany = "many"

// OmittedUsed is the value for a pod that has more labels which policies use than an identity
// holds. Every policy or guard that may select such a pod isolates it, and no rule allows anything.
const OmittedUsed = "used"

func (e *End) lacksUsedLabels() bool { return e.Labels[OmittedLabel] == OmittedUsed }

func digest(key string) string { return fmt.Sprintf("%04x", uint16(crc32.ChecksumIEEE([]byte(key)))) }

// ListOmitted returns the value of OmittedLabel for some keys. It is empty if all are
// revision labels: nearly every pod has one, so peers assume that those are omitted.
func ListOmitted(keys []string) string {
	if !slices.ContainsFunc(keys, func(key string) bool { return !isRevision(key) }) {
		return ""
	}

	if len(keys) > maxDigests {
		return omittedMany
	}

	digests := make([]string, len(keys))
	for i, key := range keys {
		digests[i] = digest(key)
	}
	slices.Sort(digests)
	return strings.Join(digests, "")
}

// Omissions says which labels an End may lack besides those in its OmittedLabel.
type Omissions uint8

const (
	// OmitsRevisions covers the revision labels of an identity without OmittedLabel.
	OmitsRevisions Omissions = 1 << iota
	// OmitsVolatile covers all volatile labels.
	OmitsVolatile
	// OmitsNamespace covers the labels of the pod's namespace.
	OmitsNamespace
)

// omits reports whether the pod is known to have a label that e lacks.
func (e *End) omits(key string) bool {
	list := e.Labels[OmittedLabel]
	if list == "" {
		return false
	}
	if _, has := e.Label(key); has {
		return false
	}
	if list == omittedMany || list == OmittedUsed {
		return true
	}

	for want := digest(key); len(list) >= digestSize; list = list[digestSize:] {
		if list[:digestSize] == want {
			return true
		}
	}
	return false
}

// mayOmit reports whether the pod may have a label that e lacks.
func (e *End) mayOmit(key string) bool {
	_, has := e.Label(key)
	switch {
	case has:
		return false
	case strings.HasPrefix(key, NamespaceLabels):
		return e.Omits&OmitsNamespace != 0
	case key == ServiceAccountLabel:
		return len(e.Labels) >= identity.MaxLabels // Not every agent reserves room for it.
	case strings.HasPrefix(key, identity.PortLabels):
		// The local cluster keeps the ports that its policies use.
		return (e.Omits != 0 || e.lacksUsedLabels()) && len(e.Labels) >= identity.MaxLabels
	case e.Omits&OmitsVolatile != 0 && IsVolatile(key):
		return true
	case e.Labels[OmittedLabel] != "":
		return e.omits(key)
	}
	return e.Omits&OmitsRevisions != 0 && isRevision(key)
}

// omittedPort stands for the value of a named port's label that an identity had no room
// for. Such a port may have any number.
const omittedPort = "omitted"

// HasPort reports whether a named port's label has a value that Compile asks for.
func (e *End) HasPort(label, value string) bool {
	if value == omittedPort {
		return e.mayOmit(label)
	}
	return e.Labels[label] == value
}

// maySelect reports whether the selector matches e for some value of its omitted labels.
func (s Selector) maySelect(e *End) bool {
	for i := range s {
		if !s[i].matches(e.Label) && !e.mayOmit(s[i].Key) {
			return false
		}
	}
	return true
}

// selectsWithout reports whether the selector matches e, and uses no unknown label.
func (s Selector) selectsWithout(e *End, unknown func(key string) bool) bool {
	for i := range s {
		// Only a negation can match an absent label.
		if !s[i].matches(e.Label) || (s[i].Not && unknown(s[i].Key)) {
			return false
		}
	}
	return true
}
