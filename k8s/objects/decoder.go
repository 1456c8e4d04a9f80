package objects

import (
	"context"
	"encoding/json"
	"fmt"
	"path"
	"reflect"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	strictjson "sigs.k8s.io/json"

	"causeway/internal/unknownfields"
	"causeway/internal/upgrade"
)

// schemaTTL is how long a CRD's schema is used, so that a list of objects with an
// unknown field costs one request.
const schemaTTL = 10 * time.Second

// markingCodecs decodes one of Gateway API's kinds. Its CRD may be of another release
// than its Go type, so objects get a record of their [unknownfields].
type markingCodecs struct {
	runtime.NegotiatedSerializer
	r *resource

	mu      sync.Mutex
	schemas map[string]*unknownfields.Schema // by version
	fetched time.Time
}

func (m *markingCodecs) DecoderToVersion(d runtime.Decoder, to runtime.GroupVersioner) runtime.Decoder {
	return markingDecoder{m.NegotiatedSerializer.DecoderToVersion(d, to), m}
}

type markingDecoder struct {
	runtime.Decoder
	codecs *markingCodecs
}

func (d markingDecoder) Decode(
	data []byte, defaults *schema.GroupVersionKind, into runtime.Object,
) (runtime.Object, *schema.GroupVersionKind, error) {
	marked, err := d.codecs.mark(upgrade.RouteSessions(data))
	if err != nil {
		return nil, nil, err
	}
	return d.Decoder.Decode(marked, defaults, into)
}

// mark takes an object, a list of them, or a Status.
func (m *markingCodecs) mark(data []byte) ([]byte, error) {
	var response map[string]any
	if strictjson.UnmarshalCaseSensitivePreserveInts(data, &response) != nil {
		return data, nil // The decoder reports it.
	}
	apiVersion, _ := response["apiVersion"].(string)
	items, isList := response["items"].([]any)
	if !isList {
		items = []any{response}
	}

	changed := false
	for _, item := range items {
		object, _ := item.(map[string]any)
		found := unknownfields.Prune(object, reflect.TypeOf(m.r.example).Elem())
		if len(found) == 0 {
			continue
		}

		defaults, err := m.schemaFor(path.Base(apiVersion), found)
		if err != nil {
			return nil, fmt.Errorf("read the defaults in the CRD %s: %w", m.r.CRDName(), err)
		}
		found.WithoutDefaults(defaults).Record(object)
		changed = true
	}
	if !changed {
		return data, nil
	}
	return json.Marshal(response)
}

// schemaFor returns a version's schema, or nil if RBAC hides it. Any other failure is
// an error, and so retried: guessing would close Gateways because of a mere default.
func (m *markingCodecs) schemaFor(version string, found unknownfields.List) (*unknownfields.Schema, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.fetched) < schemaTTL && (m.schemas == nil || m.schemas[version].Describes(found)) {
		return m.schemas[version], nil
	}

	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	body, err := m.r.c.core().Get().AbsPath(definitionsPath, m.r.CRDName()).
		SetHeader("Accept", runtime.ContentTypeJSON).DoRaw(ctx)
	if apierrors.IsForbidden(err) || apierrors.IsNotFound(err) {
		m.schemas = nil
		m.fetched = time.Now()
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	var crd struct {
		Spec struct {
			Versions []struct {
				Name   string
				Schema struct{ OpenAPIV3Schema *unknownfields.Schema }
			}
		}
	}
	if err := json.Unmarshal(body, &crd); err != nil {
		return nil, err
	}
	m.schemas = map[string]*unknownfields.Schema{}
	m.fetched = time.Now()
	for _, v := range crd.Spec.Versions {
		m.schemas[v.Name] = v.Schema.OpenAPIV3Schema
	}
	return m.schemas[version], nil
}
