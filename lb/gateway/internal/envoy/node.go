package envoy

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"causeway/lb/gateway/envoyconfig"
)

// node is a JSON value that records whether it has been read. A nil node is an
// absent field, which reads as its default. A value of the wrong type is
// rejected and also reads as the default, so callers need not check for errors.
type node struct {
	t      *translation
	parent *node
	// name is the key in the parent, or "[INDEX]".
	name   string
	value  any
	fields map[string]*node // of an object, without nulls
	items  []*node          // of a list
	// visited is set once the node has been looked up, and done once all of it is
	// accounted for. referenced marks a resource that another one names.
	visited, done, referenced bool
}

// maxDepth is far more than any field that is served needs.
const maxDepth = 64

func (t *translation) parse(spec []byte) *node {
	var value any
	decoder := json.NewDecoder(bytes.NewReader(spec))
	decoder.UseNumber()
	if decoder.Decode(&value) != nil || value == nil {
		value = map[string]any{}
	}
	return t.newNode(nil, "spec", value, 0)
}

func (t *translation) newNode(parent *node, name string, value any, depth int) *node {
	n := &node{t: t, parent: parent, name: name, value: value, visited: parent == nil}
	if depth == maxDepth {
		n.value = tooDeep{}
	}
	switch value := n.value.(type) {
	case map[string]any:
		n.fields = map[string]*node{}
		for key, v := range value {
			if v != nil {
				n.fields[key] = t.newNode(n, key, v, depth+1)
			}
		}
	case []any:
		for i, v := range value {
			n.items = append(n.items, t.newNode(n, "["+strconv.Itoa(i)+"]", v, depth+1))
		}
	}
	return n
}

// tooDeep replaces a value at maxDepth.
type tooDeep struct{}

func (n *node) path() string {
	switch {
	case n.parent == nil:
		return n.name
	case n.parent.fields == nil:
		return n.parent.path() + n.name
	case len(n.name) > 80 || n.name == "" || strings.ContainsFunc(n.name, needsQuotes):
		return fmt.Sprintf("%s[%.80q]", n.parent.path(), n.name)
	}
	return n.parent.path() + "." + n.name
}

func needsQuotes(c rune) bool { return c <= ' ' || c > '~' || strings.ContainsRune(`.[]"`, c) }

func (n *node) finding(format string, args ...any) envoyconfig.Finding {
	return envoyconfig.Finding{Path: n.path(), Message: fmt.Sprintf(format, args...)}
}

// complain rejects the object because of this field.
func (n *node) complain(format string, args ...any) {
	if n != nil && len(n.t.Rejected) < maxFindings {
		f := n.finding(format, args...)
		f.Rejected = true
		note(&n.t.Rejected, f)
	}
}

// reject is complain for a field whose content needs no findings of its own.
func (n *node) reject(format string, args ...any) {
	if n != nil {
		n.complain(format, args...)
		n.done = true
	}
}

// check rejects the field if there is an error, and reports whether there is none.
func (n *node) check(err error) bool {
	if err != nil {
		n.reject("%v", err)
	}
	return err == nil
}

// approximate warns that the field is served with a difference.
func (n *node) approximate(format string, args ...any) {
	if n != nil {
		note(&n.t.Approximated, n.finding(format, args...))
	}
}

// unresolved warns that the field refers to something that cannot be used.
func (n *node) unresolved(format string, args ...any) {
	if n != nil {
		note(&n.t.Unresolved, n.finding(format, args...))
	}
}

// skip accepts the whole value without reading it.
func (n *node) skip() {
	if n != nil {
		n.done = true
	}
}

// harmless accepts fields that do not change what clients and backends see.
func (n *node) harmless(names ...string) {
	for _, name := range names {
		n.get(name).skip()
	}
}

// ignored accepts fields that are not carried out, with a warning.
func (n *node) ignored(why string, names ...string) {
	for _, name := range names {
		field := n.get(name)
		field.approximate("it is ignored: %s", why)
		field.skip()
	}
}

// unsupported rejects fields with more advice than audit would give.
func (n *node) unsupported(advice string, names ...string) {
	for _, name := range names {
		if field := n.get(name); !field.isEmptyList() {
			field.reject("it is not supported: %s", advice)
		}
	}
}

// off accepts fields only as false, 0 or "", which is their default.
func (n *node) off(names ...string) {
	for _, name := range names {
		if field := n.get(name); field != nil {
			field.done = true
			if field.value != false && field.value != "" && field.value != json.Number("0") {
				field.reject("only its default value is supported")
			}
		}
	}
}

func (n *node) isEmptyList() bool {
	if n == nil {
		return false
	}
	list, ok := n.value.([]any)
	return ok && len(list) == 0
}

// audit rejects everything that has not been read.
func (n *node) audit() {
	switch {
	case n.done || n.isEmptyList():
	case !n.visited:
		n.reject("the field is unknown or not supported")
	case n.fields != nil:
		for _, key := range n.keys() {
			n.fields[key].audit()
		}
	case n.items != nil && n.items[0].visited:
		for _, item := range n.items {
			item.audit()
		}
	default:
		n.reject("it must be an object")
	}
}

func (n *node) keys() []string { return slices.Sorted(maps.Keys(n.fields)) }

// get returns a field by its name in the proto file. The JSON may have that name
// or its camelCase form.
func (n *node) get(name string) *node {
	if !n.isObject() {
		return nil
	}
	field := n.fields[name]
	if camel := n.fields[camelCase(name)]; field == nil {
		field = camel
	} else if camel != nil && camel != field {
		camel.reject("it repeats %s", name)
	}
	if field != nil {
		field.visited = true
	}
	return field
}

func (n *node) isObject() bool {
	if n != nil && n.fields == nil {
		n.reject("it must be an object")
	}
	return n != nil && n.fields != nil
}

func camelCase(name string) string {
	words := strings.Split(name, "_")
	for i, word := range words[1:] {
		words[i+1] = strings.ToUpper(word[:1]) + word[1:]
	}
	return strings.Join(words, "")
}

// need is get for a required field.
func (n *node) need(name string) *node {
	field := n.get(name)
	if n != nil && n.fields != nil && (field == nil || field.value == "" || field.isEmptyList()) {
		n.complain("%s is required", name)
	}
	return field
}

// oneOf returns the name and value of the one field that is set, or "" and nil.
func (n *node) oneOf(names ...string) (name string, field *node) {
	for _, candidate := range names {
		if other := n.get(candidate); other != nil && field != nil {
			other.reject("it cannot be combined with %s", field.name)
		} else if other != nil {
			name = candidate
			field = other
		}
	}
	return name, field
}

// needOne is oneOf for a required choice.
func (n *node) needOne(names ...string) (name string, field *node) {
	name, field = n.oneOf(names...)
	if field == nil && n.isObject() {
		n.complain("it needs one of %s", strings.Join(names, ", "))
	}
	return name, field
}

// list returns the items of a list.
func (n *node) list(limit int) []*node {
	if n == nil {
		return nil
	}
	if _, ok := n.value.([]any); !ok {
		n.reject("it must be a list")
	} else if len(n.items) > limit {
		n.reject("it has %d items, and the limit is %d", len(n.items), limit)
		return nil
	}
	for _, item := range n.items {
		item.visited = true
	}
	return n.items
}

// entries returns the values of a map, in the order of their names.
func (n *node) entries(limit int) (values []*node) {
	if !n.isObject() {
		return nil
	}
	if len(n.fields) > limit {
		n.reject("it has %d entries, and the limit is %d", len(n.fields), limit)
		return nil
	}
	for _, key := range n.keys() {
		n.fields[key].visited = true
		values = append(values, n.fields[key])
	}
	return values
}

func (n *node) text() string { return n.longText(maxString) }

func (n *node) longText(limit int) string {
	if n == nil {
		return ""
	}
	s, ok := n.value.(string)
	n.done = true
	if !ok {
		n.reject("it must be a string")
	} else if len(s) > limit {
		n.reject("it has %d bytes, and the limit is %d", len(s), limit)
		return ""
	}
	return s
}

func (n *node) texts(limit int) (list []string) {
	for _, item := range n.list(limit) {
		list = append(list, item.text())
	}
	return list
}

func (n *node) flag(otherwise bool) bool {
	if n == nil {
		return otherwise
	}
	b, ok := n.value.(bool)
	n.done = true
	if !ok {
		n.reject("it must be true or false")
	}
	return b
}

// number reads an integer from low to high. Protobuf also accepts it in quotes.
func (n *node) number(otherwise, low, high int) int {
	if n == nil {
		return otherwise
	}
	text, _ := n.value.(string)
	if number, ok := n.value.(json.Number); ok {
		text = string(number)
	}
	f, err := strconv.ParseFloat(text, 64)
	n.done = true
	if err != nil || f != math.Trunc(f) || f < float64(low) || f > float64(high) {
		n.reject("it must be an integer from %d to %d", low, high)
		return otherwise
	}
	return int(f)
}

// count reads a uint32. Values that no real count reaches are capped.
func (n *node) count(otherwise, low int) int {
	return min(n.number(otherwise, low, math.MaxUint32), math.MaxInt32)
}

// Nine digits of seconds cannot overflow a Duration.
var durationFormat = regexp.MustCompile(`^[0-9]{1,9}(\.[0-9]{0,9})?s$`)

func (n *node) duration(otherwise time.Duration) time.Duration {
	if n == nil {
		return otherwise
	}
	text, _ := n.value.(string)
	d, err := time.ParseDuration(text)
	n.done = true
	if err != nil || !durationFormat.MatchString(text) {
		n.reject(`it must be a duration in seconds, such as "5s" or "0.25s"`)
		return otherwise
	}
	return d
}

// enum reads a value by name or number. names are in the order of their numbers,
// with "" for those that are not supported.
func (n *node) enum(names ...string) string {
	if n == nil {
		return names[0]
	}
	n.done = true
	for i, name := range names {
		if name != "" && (n.value == name || n.value == json.Number(strconv.Itoa(i))) {
			return name
		}
	}
	supported := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == "" })
	n.reject("only these values are supported: %s", strings.Join(supported, ", "))
	return ""
}

// data reads a config.core.v3.DataSource.
func (n *node) data(limit int) string {
	n.unsupported("the proxy reads no files and no variables; use inline_string", "filename", "environment_variable")
	kind, field := n.needOne("inline_string", "inline_bytes", "filename", "environment_variable")
	if kind == "inline_string" {
		return field.longText(limit)
	} else if kind != "inline_bytes" {
		return ""
	}
	standard := strings.NewReplacer("-", "+", "_", "/", "=", "").Replace(field.longText(limit/3*4 + 4))
	decoded, err := base64.RawStdEncoding.DecodeString(standard)
	if err != nil || len(decoded) > limit {
		field.reject("it must be base64 of at most %d bytes", limit)
		return ""
	}
	return string(decoded)
}

// fraction reads a config.core.v3.RuntimeFractionalPercent. Cilium has no runtime
// layer that could override the default value.
func (n *node) fraction() (numerator, denominator int) {
	n.harmless("runtime_key")
	value := n.need("default_value")
	switch value.get("denominator").enum("HUNDRED", "TEN_THOUSAND", "MILLION") {
	case "TEN_THOUSAND":
		denominator = 10_000
	case "MILLION":
		denominator = 1_000_000
	default:
		denominator = 100
	}
	return min(value.get("numerator").count(0, 0), denominator), denominator
}

// enabled reads a fraction that must be all or nothing.
func (n *node) enabled(otherwise bool) bool {
	if n == nil {
		return otherwise
	}
	numerator, denominator := n.fraction()
	if numerator != 0 && numerator != denominator {
		n.complain("only 0%% and 100%% are supported")
	}
	return numerator != 0
}

const typePrefix = "type.googleapis.com/"

// typed reads a google.protobuf.Any, and returns its message's name and fields.
func (n *node) typed() (name string, fields *node) {
	name = strings.TrimPrefix(n.need("@type").text(), typePrefix)
	if name == "udpa.type.v1.TypedStruct" || name == "xds.type.v3.TypedStruct" {
		fields = n.get("value")
		if fields == nil {
			fields = n // It has no other fields, and gives findings a path.
		}
		return strings.TrimPrefix(n.need("type_url").text(), typePrefix), fields
	}
	return name, n
}

// as reads a google.protobuf.Any that must have one type, or returns nil.
func (n *node) as(want string) *node {
	name, fields := n.typed()
	if name != want {
		n.reject("type %.128q is not supported here: use %s", name, want)
		return nil
	}
	return fields
}
