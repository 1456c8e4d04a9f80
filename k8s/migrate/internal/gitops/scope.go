package gitops

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"sigs.k8s.io/yaml"

	"causeway/internal/yamlfile"
	"causeway/k8s/migrate/internal/lazy"
	"causeway/k8s/migrate/internal/placeholder"
)

// A scope resolves references and variables among the objects of one cluster.
type scope struct {
	*loader
	objects []*object
	notes   []string
	// defined has the names of the variables that any object could define.
	defined map[string]bool
	// definesAny is set if a source of variables cannot be read.
	definesAny bool
	// byKind and sources are caches: a repository has thousands of objects and variables.
	byKind  map[string][]*object
	sources map[*object][]*object
}

func (s *scope) note(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(s.notes, text) {
		s.notes = append(s.notes, text)
	}
}

// find returns the object that another one refers to. Of several, the one that is deployed
// with it counts. The error completes a sentence that begins with the object.
func (s *scope) find(from *object, kind, namespace, name string) (*object, error) {
	if s.byKind == nil {
		s.byKind = map[string][]*object{}
		for _, o := range s.objects {
			s.byKind[o.kind()] = append(s.byKind[o.kind()], o)
		}
	}

	var best, rival *object
	for _, o := range s.byKind[kind] {
		own := o.name()
		if own != name && placeholder.In(own) {
			own = s.substitute(o.Get("metadata.name"), from).Text()
		}
		if own != name || !sameNamespace(namespace, o.effectiveNamespace()) {
			continue
		}

		switch closer := sharedPrefix(from.route, o.route) - sharedPrefix(from.route, cmp.Or(best, o).route); {
		case best == nil || closer > 0:
			best = o
			rival = nil
		case closer == 0 && !reflect.DeepEqual(best.Data, o.Data):
			rival = o
		}
	}

	switch {
	case best == nil:
		return nil, errNotFound
	case rival != nil:
		return nil, fmt.Errorf("is in both %s and %s: check one cluster's files", best.Source(), rival.Source())
	}
	return best, nil
}

var errNotFound = errors.New("is not in the input")

// sameNamespace lets a missing one match any, since a tool may set it.
func sameNamespace(a, b string) bool { return a == b || a == "" || b == "" || placeholder.In(a+b) }

func sharedPrefix(a, b []string) (n int) {
	for n < min(len(a), len(b)) && a[n] == b[n] {
		n++
	}
	return n
}

// entry returns the text for a key of a ConfigMap or a Secret. It has no Data if the key is missing.
func (o *object) entry(key string) node {
	if n := o.Get(textField(o.kind())).Key(key); n.Data != nil || o.kind() != "Secret" {
		return n
	}

	n := o.Get("data").Key(key)
	if n.Data == nil || placeholder.In(n.Text()) {
		return n
	}
	decoded, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(n.Text()), ""))
	if err != nil {
		return node{Data: placeholder.Hide("<invalid base64>"), source: n.Source()}
	}
	return node{Data: placeholder.Mask(yamlfile.Text(decoded)), source: n.Source()}
}

// addEntry merges the values in a key of a ConfigMap or a Secret.
func (r *release) addEntry(holder *object, key string) {
	entry := holder.entry(key)
	if f := holder.entries[key]; f != nil && !entry.isPatched() {
		r.addValuesFile(f, holder)
		return
	}

	for _, doc := range entry.Embedded() {
		r.addDocument(doc, holder)
	}
}

// variable matches the forms of envsubst that are a variable's value or a default.
var variable = lazy.Regexp(`^\$(?:(\w+)|\{(\w+)(?:(:?[-=])(.*))?\})$`)

// substitute fills in the variables that are known for an object, which may be nil.
func (s *scope) substitute(n node, owner *object) node {
	lookup := func(expression string) (string, bool) {
		match := variable().FindStringSubmatch(expression)
		if match == nil {
			return "", false
		}
		name := match[1] + match[2]
		operator := match[3]
		fallback := match[4]

		value, state := s.lookUp(name, owner)
		switch {
		case state == defined && (value != "" || !strings.HasPrefix(operator, ":")):
			return value, true
		case state == unreadable || operator == "":
			return "", false
		case state == undefined && (owner == nil || owner.isRelevant() || owner.holdsValues):
			s.note("${%s} is taken to have its default. If it is set, pass --var %[1]s=VALUE", name)
		}
		return placeholder.Mask(fallback), true
	}

	n.Data = fill(n.Data, lookup)
	if n.patch != nil {
		n.patch = &change{before: fill(n.patch.before, lookup), by: n.patch.by}
	}
	return n
}

// fill replaces placeholders. As in a template, a value that is only a placeholder gets
// the type of its replacement.
func fill(data any, lookup func(expression string) (string, bool)) any {
	return rewrite(data, func(text string) any {
		filled := placeholder.Replace(text, lookup)
		if filled == text {
			return text
		}
		if literals, _ := placeholder.Split(text); len(literals) != 2 || literals[0]+literals[1] != "" {
			return filled
		}

		var typed any
		if yaml.Unmarshal([]byte(filled), &typed) != nil {
			return filled
		}
		// A version such as 1.20 is no number.
		if number, ok := typed.(float64); ok && strconv.FormatFloat(number, 'f', -1, 64) != filled {
			return filled
		}
		return typed
	})
}

type variableState int

const (
	undefined variableState = iota
	defined
	// unreadable variables may have a value that is not in the input.
	unreadable
)

// lookUp follows Flux: inline variables override those from objects, of which the last one counts.
func (s *scope) lookUp(name string, owner *object) (string, variableState) {
	if value, ok := s.Variables[name]; ok {
		return value, defined
	}

	if owner == nil || owner.deployer == nil {
		// Without knowing what deploys it, any definition may apply.
		if s.mayDefine(name) {
			return "", unreadable
		}
		return "", undefined
	}

	// Flux substitutes only with a postBuild, so a patch outside of the input must add that.
	postBuild := owner.deployer.Get("spec.postBuild")
	if postBuild.Data == nil {
		return "", unreadable
	}
	if value := postBuild.Get("substitute").Key(name); value.Data != nil {
		return s.substitute(value, owner.deployer).Text(), defined
	}

	for _, holder := range slices.Backward(s.variableSources(owner.deployer)) {
		if holder == nil || placeholder.In(holder.entry(name).Text()) {
			return "", unreadable
		}
		if value := holder.entry(name); value.Data != nil {
			return strings.ReplaceAll(value.Text(), "\n", ""), defined
		}
	}
	return "", undefined
}

// variableSources returns the objects in a Kustomization's substituteFrom, with nil for one that cannot be read.
func (s *scope) variableSources(deployer *object) (all []*object) {
	if known, ok := s.sources[deployer]; ok {
		return known
	}

	for _, ref := range deployer.Get("spec.postBuild.substituteFrom").Items() {
		holder, err := s.find(deployer, ref.Get("kind").Text(), deployer.effectiveNamespace(), ref.Get("name").Text())
		switch {
		case errors.Is(err, errNotFound) && ref.Get("optional").Data == true && s.SkipOptional:
		case err != nil || holder.problem != nil:
			all = append(all, nil)
		default:
			all = append(all, holder)
		}
	}

	if s.sources == nil {
		s.sources = map[*object][]*object{}
	}
	s.sources[deployer] = all
	return all
}

func (s *scope) mayDefine(name string) bool {
	if s.defined == nil {
		s.defined = map[string]bool{}
		for _, o := range s.objects {
			if isFluxKustomization(o) && slices.Contains(s.variableSources(o), nil) {
				s.definesAny = true
			}
			for _, field := range []string{"data", "stringData", "spec.postBuild.substitute"} {
				for key := range o.Get(field).Fields() {
					s.defined[key] = true
				}
			}
		}
	}
	return s.definesAny || s.defined[name]
}
