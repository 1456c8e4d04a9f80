// Package manifest validates the objects that users apply without Kubernetes, and sorts them by the
// part of the agent that stores them. The CLI runs it to name files and lines, and the agent again.
package manifest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"sync"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/internal/yamlfile"
	"causeway/k8s/manifestfile"
	"causeway/lb"
	"causeway/lb/gateway"
	"causeway/lb/routing"
	"causeway/policy"
	"causeway/policy/inspection"
)

// Parts is a set of the stores that hold objects.
type Parts uint8

// The parts. Namespaces, Secrets and ReferenceGrants belong to both Policies and Gateways.
const (
	Policies Parts = 1 << iota
	Gateways
	Services

	All = Policies | Gateways | Services
)

// Options says how to parse.
type Options struct {
	// Parts selects the kinds. The others are skipped.
	Parts Parts
	// Cluster owns the policies. It matters only to an agent.
	Cluster string
	// Namespace acts like kubectl's --namespace, and may be empty.
	Namespace string
	// Applying rejects an input whose protections would be skipped, or would not work.
	Applying bool
}

// Set is the content of some manifests.
type Set struct {
	// Services lack Cluster and ClusterID. Their ClusterIPs are only those that they request.
	Services []Declaration
	// Exports names the Services of the ServiceExports.
	Exports  []lb.Name
	Policies []policy.Document
	Keys     []inspection.Applied
	Gateway  []gateway.Object

	// Objects has all of those as the input has them, and Skipped the rest of the input.
	Objects []*Object
	Skipped []*Object
	// Ignored has the places of the documents in directories that are no Kubernetes objects.
	Ignored []string
}

// Object is one object of the input.
type Object struct {
	manifestfile.Item
	ID routing.ID
	// Parts has the stores that take the object, whether or not they were selected.
	Parts Parts
	// Why says why it was skipped, unless that is its kind.
	Why string

	meta metav1.ObjectMeta
	// resolvesPort is set for a workload that has the number of a Service's named port.
	resolvesPort bool
}

// parser collects the errors of all objects.
type parser struct {
	Options
	Set
	problems manifestfile.Input
	// workloads must not be called before Skipped is complete.
	workloads func() []*podTemplate
}

func (p *parser) fail(o *Object, err error) {
	subject := o.Kind
	if o.ID.Name != "" {
		subject = fmt.Sprintf("%.200s", o.ID)
	}
	p.problems.Errors = append(p.problems.Errors, o.Explain(subject, err))
}

// Parse rejects all objects if any part of one is unsupported, so that no field is silently
// ignored. The result does not depend on how they are spread over files and lists.
func Parse(items []manifestfile.Item, o Options) (*Set, error) {
	p := &parser{Options: o}
	p.workloads = sync.OnceValue(p.decodeWorkloads)

	var known []*Object
	seen := map[routing.ID]*Object{}
	for _, it := range items {
		object := &Object{Item: it, ID: routing.ID{Kind: it.Kind}}
		switch isNew, err := p.identify(object, seen); {
		case err != nil:
			p.fail(object, err)
		case isNew:
			known = append(known, object)
		}
	}

	skipWorkloadSettings(known)
	for _, object := range known {
		if object.Parts&p.Parts == 0 {
			p.Skipped = append(p.Skipped, object)
		} else {
			p.Objects = append(p.Objects, object)
		}
	}

	for _, object := range p.Skipped {
		if p.Applying && object.protects() {
			p.fail(object, errors.New(`this command would skip it, and so may drop a protection: use "clustermesh apply"`))
		}
	}

	for _, object := range p.Objects {
		if err := p.add(object); err != nil {
			p.fail(object, err)
		}
	}
	p.addServices()

	if err := p.problems.Err(); err != nil {
		return nil, err
	}
	return &p.Set, nil
}

// identify fills in an object's name and parts. It reports false for the copy of an earlier one,
// and for a document that is no object.
func (p *parser) identify(o *Object, seen map[routing.ID]*Object) (isNew bool, err error) {
	if o.Kind == "" && !o.Named && !resemblesObject(o.Item) {
		p.Ignored = append(p.Ignored, o.Source)
		return false, nil
	}

	kind, err := kindOf(o.Item)
	if err != nil {
		return false, err
	}
	o.Parts = kind.parts

	var head struct {
		Metadata metav1.ObjectMeta `json:"metadata"`
	}
	err = yamlfile.DecodeKnown(o.JSON, &head)
	o.meta = head.Metadata
	o.ID.Name = o.meta.Name
	o.ID.Namespace = o.meta.Namespace
	if o.Parts&p.Parts == 0 {
		return true, nil
	}

	switch {
	case o.Encrypted:
		return false, errors.New("it is encrypted: apply the output of sops --decrypt")
	case o.Doubt() != nil || err != nil:
		return false, cmp.Or(o.Doubt(), err)
	case o.meta.Name == "" && o.meta.GenerateName != "":
		return false, errors.New("metadata.generateName is not supported: set metadata.name")
	}
	if o.ID, err = Qualify(o.ID, p.Namespace); err != nil {
		return false, err
	}

	earlier := seen[o.ID]
	if earlier != nil && !earlier.equals(o) {
		return false, fmt.Errorf("it is declared twice, and differently in %s: remove one", earlier.Source)
	}
	seen[o.ID] = cmp.Or(earlier, o)
	return earlier == nil, nil
}

// Qualify validates the name of an object of a supported kind, and gives it its namespace.
func Qualify(id routing.ID, namespace string) (routing.ID, error) {
	switch {
	case id.Name == "":
		return id, errors.New("metadata.name is required")
	case len(validation.IsDNS1123Subdomain(id.Name)) > 0:
		return id, fmt.Errorf(`metadata.name %.80q must consist of lower-case letters, digits, "-" and "."`, id.Name)
	case supported()[id.Kind].ClusterScoped:
		id.Namespace = ""
		return id, nil
	}

	id.Namespace = cmp.Or(id.Namespace, namespace, metav1.NamespaceDefault)
	if len(validation.IsDNS1123Label(id.Namespace)) > 0 {
		return id, fmt.Errorf(`metadata.namespace %.80q must consist of lower-case letters, digits and "-"`, id.Namespace)
	}
	if namespace != "" && id.Namespace != namespace {
		return id, fmt.Errorf("metadata.namespace is not %.80q: omit --namespace", namespace)
	}
	return id, nil
}

// fields returns the object with its type and namespace, which a list or a flag may have given it.
func (o *Object) fields() (fields map[string]any) {
	decoder := json.NewDecoder(bytes.NewReader(o.JSON))
	decoder.UseNumber()
	_ = decoder.Decode(&fields) // It is a mapping.

	fields["apiVersion"] = o.APIVersion
	fields["kind"] = o.Kind
	if metadata, ok := fields["metadata"].(map[string]any); ok && o.ID.Namespace != "" {
		metadata["namespace"] = o.ID.Namespace
	}
	return fields
}

func (o *Object) equals(other *Object) bool { return reflect.DeepEqual(o.fields(), other.fields()) }

// text returns fields as JSON.
func (o *Object) text() []byte {
	text, _ := json.Marshal(o.fields()) // It was decoded from JSON.
	return text
}

// add parses an object of the policies or the gateways.
func (p *parser) add(o *Object) error {
	if p.Applying && p.Parts&Policies == 0 && o.isLocalNamespace() {
		return errors.New(`this command would not keep it out of the mesh: use "clustermesh apply"`)
	}

	if o.Parts&p.Parts&Gateways != 0 {
		parsed, err := parseGatewayObject(o)
		if err != nil {
			return err
		}
		p.Gateway = append(p.Gateway, parsed)
	}

	switch {
	case o.Parts&p.Parts&Policies == 0:
		return nil
	case o.Kind == KindSecret || o.Kind == KindGrant:
		key, err := parseKey(o)
		p.Keys = append(p.Keys, key)
		return err
	}

	d, err := p.parsePolicy(o)
	p.Policies = append(p.Policies, d)
	return err
}

// Request returns the body that gives an agent those objects of one part that match.
func (s *Set) Request(part Parts, match func(*Object) bool) []byte {
	var body []byte
	for _, o := range s.Objects {
		if o.Parts&part != 0 && match(o) {
			body = append(append(body, o.text()...), '\n')
		}
	}

	for _, o := range s.Skipped {
		if part == Services && body != nil && o.resolvesPort {
			body = append(append(body, o.portsOnly()...), '\n')
		}
	}
	return body
}

// ParseRequest parses the body of a request to an agent for one part. It rejects other kinds,
// because the response does not name skipped ones.
func ParseRequest(body io.Reader, o Options) (*Set, error) {
	data, err := yamlfile.ReadAll(body, "the input", yamlfile.Small.Bytes)
	if err != nil {
		return nil, err
	}
	items, err := manifestfile.Parse(data)
	if err != nil {
		return nil, err
	}
	set, err := Parse(items, o)
	if err != nil {
		return nil, err
	}

	for _, skipped := range set.Skipped {
		if !skipped.resolvesPort {
			return nil, fmt.Errorf(`%s: the kind %.80q is not supported here: use "clustermesh apply"`, skipped.Source, skipped.Kind)
		}
	}
	if len(set.Objects) == 0 {
		return nil, errors.New("the input has no objects")
	}
	return set, nil
}
