package inspectkeys

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"sync"

	"causeway/k8s/manifest"
	"causeway/policy"
	"causeway/policy/inspection"
)

const (
	kindSecret, kindGrant = "Secret", "ReferenceGrant"
	// maxObject is Kubernetes' limit for a Secret.
	maxObject = 1 << 20
)

// Object is a Secret or a ReferenceGrant.
type Object struct {
	policy.Ref
	value []byte
}

var (
	objectName    = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{0,252}$`) })
	namespaceName = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[a-z0-9][a-z0-9-]{0,62}$`) })
	versions      = map[string][]string{
		kindSecret: {"v1"},
		kindGrant:  {"gateway.networking.k8s.io/v1", "gateway.networking.k8s.io/v1beta1"},
	}
)

type head struct {
	APIVersion, Kind string
	Metadata         struct{ Namespace, Name string }
}

// Split takes the Secrets and ReferenceGrants out of a manifest file. rest is a
// manifest of the other objects, or nil if there are only those. namespace acts
// like kubectl's --namespace, and may be empty.
func Split(data []byte, namespace string) (objects []Object, rest []byte, err error) {
	texts, err := manifest.SplitManifest(data)
	if err != nil {
		return nil, nil, err
	}
	for _, text := range texts {
		var h head
		if json.Unmarshal(text, &h) != nil || versions[h.Kind] == nil {
			rest = append(append(rest, text...), "\n---\n"...)
			continue
		}
		o := Object{
			Kind: h.Kind, Namespace: cmp.Or(h.Metadata.Namespace, namespace, "default"), Name: h.Metadata.Name}
		if err := o.parse(h, text, namespace); err != nil {
			return nil, nil, fmt.Errorf("%.400s: %w", o.Ref, err)
		}
		if slices.ContainsFunc(objects, func(other Object) bool { return other.Ref == o.Ref }) {
			return nil, nil, fmt.Errorf("the file has %s twice", o.Ref)
		}
		objects = append(objects, o)
	}
	if objects == nil {
		return nil, data, nil
	}
	return objects, rest, nil
}

func (o *Object) parse(h head, text []byte, namespace string) (err error) {
	switch {
	case !slices.Contains(versions[o.Kind], h.APIVersion):
		return fmt.Errorf("want apiVersion %s", versions[o.Kind][0])
	case !objectName().MatchString(o.Name) || !namespaceName().MatchString(o.Namespace):
		return errors.New(`want a name and a namespace of lower-case letters, digits and "-"`)
	case namespace != "" && o.Namespace != namespace:
		return fmt.Errorf("it is not in namespace %.80q: omit --namespace", namespace)
	case o.Ref == root:
		return errors.New("that name is reserved for the inspection root")
	case o.Kind == kindSecret:
		o.value, err = parseSecret(text)
	default:
		o.value, err = parseGrant(text)
	}
	if len(o.value) > maxObject {
		return fmt.Errorf("it exceeds %d bytes", maxObject)
	}
	return err
}

func decodeStrict(text []byte, into any) error {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	return decoder.Decode(into)
}

func parseSecret(text []byte) ([]byte, error) {
	secret := struct {
		APIVersion, Kind, Type string
		Metadata               json.RawMessage
		Immutable              bool
		Data                   map[string][]byte
		StringData             map[string]string
	}{}
	if decodeStrict(text, &secret) != nil { // Its error might quote a value.
		return nil, errors.New("want only type, data with base64 values, and stringData with strings")
	}
	if secret.Data == nil {
		secret.Data = map[string][]byte{}
	}
	for name, value := range secret.StringData {
		secret.Data[name] = []byte(value)
	}
	return json.Marshal(secret.Data)
}

func parseGrant(text []byte) ([]byte, error) {
	var grant struct {
		APIVersion, Kind string
		Metadata         json.RawMessage
		Spec             inspection.Grant
	}
	if err := decodeStrict(text, &grant); err != nil {
		return nil, err
	}
	if len(grant.Spec.From) == 0 || len(grant.Spec.To) == 0 {
		return nil, errors.New("spec.from and spec.to are required")
	}
	return json.Marshal(grant.Spec)
}
