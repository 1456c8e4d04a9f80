package gatewaycheck

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	strictjson "sigs.k8s.io/json"

	"causeway/internal/routing"
	"causeway/k8s/objects"
)

// Files checks the manifests in files, in directories and below, and in stdin for
// the path "-". Objects without a namespace are in the given one, or in "default".
// It fails only if a path cannot be read. Malformed manifests are in the report.
func Files(paths []string, stdin io.Reader, namespace string) (*Report, error) {
	l := loader{check: newCheck(), defaultNamespace: cmp.Or(namespace, metav1.NamespaceDefault)}
	l.fetch = func(ids []routing.ID) ([]routing.ID, error) {
		for _, id := range ids {
			l.note("%s that are not in the files are assumed to exist and to be valid", plural(id.Kind))
		}
		return ids, nil
	}
	for _, path := range paths {
		before, errorsBefore := l.seen, len(l.report.Errors)
		if err := l.loadPath(path, stdin); err != nil {
			return nil, err
		}
		// An empty pipe mostly means that the command before it has failed.
		if l.seen == before && len(l.report.Errors) == errorsBefore {
			l.fail(nameOf(path), errors.New("it has no Kubernetes objects"))
		}
	}
	return l.run()
}

func nameOf(path string) string {
	if path == "-" {
		return "stdin"
	}
	return path
}

type loader struct {
	*check
	defaultNamespace string
	// seen counts the objects of any kind, and the empty lists.
	seen int
}

func (l *loader) fail(source string, err error) {
	l.report.Errors = append(l.report.Errors, source+": "+err.Error())
}

var extensions = []string{".yaml", ".yml", ".json"}

func (l *loader) loadPath(path string, stdin io.Reader) error {
	if path == "-" {
		data, err := io.ReadAll(stdin)
		l.loadFile(nameOf(path), data, true)
		return err
	}
	if info, err := os.Stat(path); err != nil || !info.IsDir() {
		data, err := os.ReadFile(path)
		l.loadFile(path, data, true)
		return err
	}
	// The separator makes the walk follow a link to a directory.
	root := path + string(filepath.Separator)
	return filepath.WalkDir(root, func(name string, entry fs.DirEntry, err error) error {
		switch hidden := entry != nil && name != root && strings.HasPrefix(entry.Name(), "."); {
		case err != nil:
			return err
		case hidden && entry.IsDir():
			return filepath.SkipDir
		case hidden || entry.IsDir() || !slices.Contains(extensions, strings.ToLower(filepath.Ext(name))):
			return nil
		}
		data, err := os.ReadFile(name)
		l.loadFile(name, data, false)
		return err
	})
}

// loadFile adds a file's objects. A directory may hold other YAML and JSON, so there
// a malformed document is an error only if it looks like one to check.
func (l *loader) loadFile(name string, data []byte, named bool) {
	for _, d := range splitDocuments(data) {
		source := fmt.Sprintf("%s:%d", name, d.line)
		values, err := d.toJSON()
		if err != nil && (named || d.mentionsCheckedKind()) {
			l.fail(source, err)
		} else if err != nil {
			l.note("%s was skipped: %v", source, err)
		}
		for _, value := range values {
			l.loadValue(source, value, metav1.TypeMeta{})
		}
	}
}

// loadValue adds an object, or the items of a list. listed is the type of an item
// that has none, as in the API server's own lists.
func (l *loader) loadValue(source string, value json.RawMessage, listed metav1.TypeMeta) {
	var head struct {
		metav1.TypeMeta `json:",inline"`
		Items           json.RawMessage `json:"items"`
		// SOPS is set in a file whose values are encrypted.
		SOPS json.RawMessage `json:"sops"`
	}
	var items []json.RawMessage
	if json.Unmarshal(value, &items) != nil {
		if strictjson.UnmarshalCaseSensitivePreserveInts(value, &head) != nil {
			return
		}
		kind, isList := strings.CutSuffix(head.Kind, "List")
		if !isList || json.Unmarshal(head.Items, &items) != nil {
			if head.Kind == "" {
				head.TypeMeta = listed
			}
			l.loadObject(source, head.TypeMeta, value, head.SOPS != nil)
			return
		}
		l.seen++
		listed = metav1.TypeMeta{APIVersion: head.APIVersion, Kind: kind}
	}
	for _, item := range items {
		l.loadValue(source, item, listed)
	}
}

func (l *loader) loadObject(source string, t metav1.TypeMeta, value json.RawMessage, encrypted bool) {
	if t.Kind != "" {
		l.seen++
	}
	isChecked := slices.ContainsFunc(checkedKinds, func(kind string) bool { return strings.EqualFold(kind, t.Kind) })
	// No other kind of that group has backends, so the kind is missing or misspelled.
	isChecked = isChecked || t.APIVersion == "networking.k8s.io/v1" && bytes.Contains(value, []byte(`"backend":`))
	if !isChecked && (encrypted || !slices.Contains(contextKinds, t.Kind) && !slices.Contains(referredKinds, t.Kind)) {
		return
	}
	o := objects.NewObject(t.APIVersion, t.Kind)
	var err error
	switch group, _, _ := strings.Cut(t.APIVersion, "/"); {
	case o != nil:
		err = decode(value, o)
	case isChecked && (!strings.Contains(group, ".") || group == "networking.k8s.io" || group == "cilium.io"):
		err = fmt.Errorf("the kind %.40q of %.40q is not supported: use Ingress of networking.k8s.io/v1, or the "+
			"kinds of cilium.io/v2", t.Kind, t.APIVersion)
	default:
		return // Another API has a kind of that name.
	}
	if err != nil && isChecked {
		l.fail(source, err)
	} else if err != nil {
		l.note("%s was skipped: %v", source, err)
	} else {
		l.add(source, o)
	}
}

// decode is strict only for an Ingress, where a misplaced field changes the verdict.
func decode(value json.RawMessage, o objects.Object) error {
	unknown, err := strictjson.UnmarshalStrict(value, o, strictjson.DisallowUnknownFields)
	kind := objects.IDOf(o).Kind
	if kind == routing.KindIngress && err == nil && len(unknown) > 0 {
		err = unknown[0]
	}
	switch {
	case err != nil && kind == routing.KindSecret:
		return errors.New("the Secret is malformed") // The error could quote it.
	case err != nil && strings.Contains(err.Error(), "annotations"):
		return fmt.Errorf(`the %s is malformed: %w. Annotations belong in metadata, and values such as "true" or `+
			`"10" need quotes`, kind, err)
	case err != nil:
		return fmt.Errorf("the %s is malformed: %w", kind, err)
	case o.GetName() == "":
		return fmt.Errorf("the %s has no name", kind)
	}
	return nil
}

func (l *loader) add(source string, o objects.Object) {
	if isClusterScoped(objects.IDOf(o).Kind) {
		o.SetNamespace("")
	} else {
		o.SetNamespace(cmp.Or(o.GetNamespace(), l.defaultNamespace))
	}
	id := objects.IDOf(o)
	earlier, repeated := l.objects[id]
	if repeated && slices.Contains(checkedKinds, id.Kind) && !reflect.DeepEqual(earlier, o) {
		l.fail(l.sources[id], fmt.Errorf("%s is also in %s, and only that one was checked. Check each environment "+
			"by itself, and patches after applying them", id, source))
	}
	l.objects[id], l.sources[id] = o, source
}
