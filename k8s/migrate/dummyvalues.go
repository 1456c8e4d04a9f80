package migrate

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"causeway/k8s/migrate/internal/lazy"
	"causeway/k8s/migrate/internal/placeholder"
	"causeway/k8s/migrate/internal/settings"
)

// This file prepares an object from a file for the rules, which expect the types of
// the API. It corrects the types that YAML gets wrong, and gives each placeholder that
// cannot change a verdict a valid value, which the output replaces again.

// dummyValues has the placeholders by the values that stand in for them.
type dummyValues struct {
	originals map[string]string
	// byOriginal makes two uses of one placeholder equal.
	byOriginal map[string]string
}

// A shape is what a field's value must look like.
type shape int

const (
	// decisive fields can change a verdict.
	decisive shape = iota
	nameShape
	asnShape
	portShape
	addressShape
	cidrShape
	// irrelevant fields are dropped.
	irrelevant
)

var (
	// freeText matches the paths of the mappings whose values are strings.
	freeText = lazy.Regexp(`(^|\.)(annotations|labels|matchLabels)$|^spec\.selector$|^spec\.defaults$`)
	// numberField matches the fields outside of policies that are numbers.
	numberField = lazy.Regexp(`(ASN|Seconds|TTL|^port|[a-z]Port|^number|Multihop|^localPreference|^maskSize|^aggregationLength.*)$`)

	nameField = lazy.Regexp(`^(name|generateName|namespace|description|values|matchName|matchPattern|serviceName|` +
		`serverNames|hosts?|hostname|path|secretName|authSecretRef|interfaces|sourceInterface)$`)
	addressField  = lazy.Regexp(`^(peerAddress|localAddress|routerID|start|stop|loadBalancerIP|externalIPs|clusterIPs?)$`)
	exposureField = lazy.Regexp(`^(type|protocol|externalTrafficPolicy|(loadBalancer|ingress|gateway)Class(Name)?|controller(Name)?)$`)
	// ciliumKey matches the labels and annotations whose values have a meaning for Cilium.
	ciliumKey  = lazy.Regexp(`cilium\.io/|^io\.cilium/|ingress\.class$|is-default-class$`)
	requestKey = lazy.Regexp(`(^lbipam\.cilium\.io/|^io\.cilium/lb-ipam-)`)
)

var unreadKinds = []string{kindEgress, kindPlugin, "CiliumLocalRedirectPolicy"}

// A preparation is the state for one object.
type preparation struct {
	*check
	of *object
	// ofCilium is set if all fields matter, and isPolicy if addresses do too.
	ofCilium, isPolicy bool
}

// prepare rewrites an object's JSON, and reports whether it can be checked.
func (c *check) prepare(o *object) bool {
	fields := o.fields()
	p := preparation{check: c, of: o, isPolicy: strings.HasSuffix(o.Kind, "NetworkPolicy") || o.Kind == "CiliumCIDRGroup"}
	// For some kinds, the rules only ask whether there is an object.
	p.ofCilium = p.isPolicy || (strings.HasPrefix(o.Kind, "Cilium") && !slices.Contains(unreadKinds, o.Kind))

	before := len(c.Errors)
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		// The settings deal with their own placeholders.
		isSettings := key == "data" && o.Kind == "ConfigMap"
		if !isSettings {
			p.prepareField(fields, "", "", key)
		}
	}

	o.JSON, _ = json.Marshal(fields) // It came from JSON.
	return len(c.Errors) == before
}

// prepareField takes the path of a mapping with the indexes of lists, and without them.
func (p preparation) prepareField(fields tree, exact, parent, key string) {
	join := func(path string) string { return strings.TrimPrefix(path+"."+key, ".") }
	if join(parent) == "spec.defaults" || (p.of.Kind == "DaemonSet" && (key == "args" || key == "env" || key == "image")) {
		return
	}

	// A template may insert any fields here.
	if placeholder.In(key) {
		if fields[key] == key && ((p.ofCilium && !strings.HasPrefix(parent, "metadata")) || p.hidesAnnotations(parent)) {
			p.undecided(exact, key)
		}
		if value := fields[key]; value != key {
			fields[p.dummyValue(nameShape, key)] = p.prepareValue(value, exact, parent, key)
		}
		delete(fields, key)
		return
	}

	if value := p.prepareValue(fields[key], join(exact), parent, key); value != nil {
		fields[key] = value
	} else {
		delete(fields, key)
	}
}

func (p preparation) hidesAnnotations(path string) bool {
	return p.of.Kind == "Service" && path == "metadata.annotations"
}

func (p preparation) prepareValue(value any, exact, parent, key string) any {
	path := strings.TrimPrefix(parent+"."+key, ".")
	switch v := value.(type) {
	case nil:
		return nil
	case tree:
		for _, inner := range slices.Sorted(maps.Keys(v)) {
			p.prepareField(v, exact, path, inner)
		}
		return v
	case []any:
		items := []any{}
		for i, item := range v {
			prepared := p.prepareValue(item, exact+"."+strconv.Itoa(i), parent, key)
			if prepared != nil || item == nil {
				items = append(items, prepared)
			}
		}
		return items
	}

	text := settings.Text(value)
	if placeholder.In(text) {
		s := p.shapeOf(parent, key, text)
		if s == decisive || (s == irrelevant && p.hidesAnnotations(path)) {
			p.undecided(exact, text)
		}
		if s == decisive || s == irrelevant {
			return nil
		}

		// A BGP peer's address may be written as a CIDR.
		length := ""
		if s == addressShape {
			length = hostLength().FindString(text)
		}
		text = p.dummyValue(s, strings.TrimSuffix(text, length)) + length
		value = text
	}

	// A policy's port is a string, except in Kubernetes' own kinds.
	isCiliumPort := p.isPolicy && strings.HasPrefix(p.of.Kind, "Cilium") && key == "port"
	if freeText().MatchString(parent) || isCiliumPort || key == "values" {
		return text
	}
	if number, err := strconv.ParseUint(text, 10, 32); err == nil && numberField().MatchString(key) && !strings.HasSuffix(p.of.Kind, "RedirectPolicy") {
		return number
	}
	return value
}

func (p preparation) shapeOf(parent, key, text string) shape {
	inMapping := freeText().MatchString(parent)
	switch {
	case inMapping && requestKey().MatchString(key):
		return nameShape
	case p.of.Kind == "Ingress" && p.disabled("enable-ingress-controller") && !nameField().MatchString(key) && key != "number":
		return irrelevant
	case inMapping && ciliumKey().MatchString(key) && strings.HasSuffix(parent, "annotations"):
		return decisive
	case placeholder.IsStatement(text) && p.ofCilium && !strings.HasPrefix(parent, "metadata"):
		return decisive
	case inMapping, nameField().MatchString(key):
		return nameShape
	case strings.HasSuffix(key, "ASN"):
		return asnShape
	case key == "port", key == "number", strings.HasSuffix(key, "Port"):
		return portShape
	case addressField().MatchString(key):
		return addressShape
	case key == "cidr" && !p.isPolicy && parent != "":
		return cidrShape
	case p.ofCilium && parent != "metadata", exposureField().MatchString(key) && (parent == "spec" || parent == "spec.ports"):
		return decisive
	}
	return irrelevant
}

func (p preparation) undecided(path, text string) {
	of := subject{name: p.of.Kind + " " + at[string](p.of.fields(), "metadata.name"), source: p.of.locate(path)}
	if name := variableName().FindStringSubmatch(placeholder.First(text)); name != nil {
		p.suggest("--var " + name[1] + "=VALUE")
	}

	p.fail(of, fmt.Sprintf("%s depends on %s, and can change the verdict", cmp.Or(path, "it"), placeholder.First(text)))
	p.Pipe = cmp.Or(p.Pipe, p.of.render)
}

var (
	variableName = lazy.Regexp(`^\$\{?(\w+)(?:[-:=}]|$)`)
	hostLength   = lazy.Regexp(`/(32|128)$`)
	ipv6Hint     = lazy.Regexp(`(?i)v6|ip6|::`)
)

// dummyValue returns a value of a shape that no real configuration has.
func (c *check) dummyValue(s shape, original string) string {
	t := &c.dummies
	if t.originals == nil {
		t.originals = map[string]string{}
		t.byOriginal = map[string]string{}
	}

	key := fmt.Sprint(s, original)
	if value, ok := t.byOriginal[key]; ok {
		return value
	}

	n := len(t.byOriginal)
	// Class E and the discard prefix are not routed. Each stand-in has its own subnet.
	address := netip.AddrFrom4([4]byte{251, byte(100 + n/100), byte(100 + n%100), 0})
	if ipv6Hint().MatchString(placeholder.Reveal(original)) {
		address = netip.AddrFrom16([16]byte{0: 1, 10: 0x10, 11: byte(n >> 8), 12: 0x10, 13: byte(n), 14: 0x10})
	}

	var value string
	switch s {
	case asnShape:
		value = strconv.Itoa(4294900000 + n)
	case portShape:
		value = strconv.Itoa(61001 + n%1000) // below the private ASNs
	case addressShape:
		value = address.String()
		// Names are made from peers' addresses.
		t.originals[strings.NewReplacer(".", "-", ":", "-").Replace(value)] = "peer-" + strconv.Itoa(n)
	case cidrShape:
		value = netip.PrefixFrom(address, address.BitLen()-8).String()
		last := address.AsSlice()
		last[len(last)-1] = 255
		end, _ := netip.AddrFromSlice(last)
		t.originals[address.String()+"-"+end.String()] = original
		t.originals[address.Next().String()+"-"+end.Prev().String()] = placeholder.Hide("<") + original + " without its first and last IP>"
	default:
		value = fmt.Sprintf("standin%04dx", n)
	}

	t.byOriginal[key] = value
	t.originals[value] = original
	return value
}

// restorer returns a function that replaces the stand-ins and reveals all placeholders.
func (t *dummyValues) restorer() func(string) string {
	// The longest first, since a range begins with an address.
	values := slices.SortedFunc(maps.Keys(t.originals), func(a, b string) int { return cmp.Or(len(b)-len(a), cmp.Compare(a, b)) })
	for i, value := range values {
		values[i] = `\b` + regexp.QuoteMeta(value) + `\b`
	}
	pattern := regexp.MustCompile(strings.Join(values, "|"))

	return func(text string) string {
		if len(values) > 0 {
			text = pattern.ReplaceAllStringFunc(text, func(value string) string { return t.originals[value] })
		}
		return placeholder.Reveal(text)
	}
}
