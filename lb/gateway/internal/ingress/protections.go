package ingress

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// This file guesses what an annotation is for, from its words. No list of controllers
// can be complete, but their authors use the same few words for access controls. A
// wrong guess closes an Ingress and says why, whereas a missed one would expose it.

// purpose is what would be lost with an annotation.
type purpose int

const (
	// tunes is for an annotation that keeps no client out.
	tunes purpose = iota
	// requiresHTTPS keeps requests off plain HTTP.
	requiresHTTPS
	// protects may admit only some clients or requests.
	protects
)

// anyOf matches one of the expressions, which are separated by white space. They apply
// to the result of [words], so a hyphen at either end asks for a word's boundary.
func anyOf(expressions string) wordList {
	return sync.OnceValue(func() *regexp.Regexp {
		return regexp.MustCompile(strings.Join(strings.Fields(expressions), "|"))
	})
}

// wordList is compiled on first use, because every command of the binary initializes this package.
type wordList func() *regexp.Regexp

func (l wordList) MatchString(text string) bool { return l().MatchString(text) }

func (l wordList) ReplaceAllString(text, with string) string { return l().ReplaceAllString(text, with) }

var (
	// protective has five groups: who the client is, where it is, what it sends, its
	// certificate, and the names for code or further objects, which can hold any of those.
	protective = anyOf(`
		auth([^o]|ori[sz]) oidc openid jwt jwks saml ldap kerberos keycloak cognito okta -sso- -iap- -app-?id-
		log-?in- sign-?in- passw credential api-?key -token- hmac signed- -satisfy-

		-allow allow-?list white-?list -deny deny-?list black-?list -block(ed|s|list)?- -reject -forbid -restrict -permit
		-acls?- -access- -rbac- -opa- -require- cidr source-(range|ip|address) -src- prefix-list -geo -countr(y|ies)-
		-private- -internal- intranet -vpn- -vpc- tailscale- tailnet zero-?trust -exposure- -visibility- -nsgs?-

		waf firewall secur(ity|ed)- modsec owasp coraza crowdsec appsec -armor- -shield- protect -guard -d?dos- -bots?-
		virus captcha csrf xsrf rate-?limit throttl -quota -limit-(r[a-z]+|conn[a-z]*)- conn(ection)?s?-limit -[qr]ps-
		-predicate -conditions?- -methods- -match- konghq-com-headers- -validat

		-mtls- mutual client-(cert|ca-|crt|ssl|tls) -ca-(cert|secret) -cacert server-ca- verif tls-options? ssl-profile

		plugin middleware filter snippet -lua- wasm script- -modules?- -extensions?- -handlers?- -chains?- -directives?-
		-i?rules?- rule-?set -polic(y|ies)- -routes- -override- -responder- -crd- -config(uration|map)?- backendconfig
	`)

	// protectiveValue has the words that give away a value, unless the key is one of naming.
	protectiveValue = anyOf(`auth([^o]|ori[sz]) oidc jwt saml -sso- allow-?list white-?list -deny -waf- -mtls- rate-?limit source-ip`)
	// naming marks a value that names a host, a path or another object, which can be called anything.
	naming = anyOf(`
		host domain alias path -ur[il]- rewrite -target- redirect -root- cert secret -services?- namespace cookie header
		destination -name- -tls-$
	`)

	// harmless has the phrases in which those words mean something else. They are
	// removed before the search.
	harmless = anyOf(`
		-(cors|access-control-(allow|expose|max)|health-?checks?)-.* -allow-(http|shared-ip|backend-override)- -access-logs?-
		-(ssl|tls|negotiation|lb|balanc[a-z]*|retry|(ex|in)ternal-traffic|referrer|content-security|cache|host|port)-policy-
		-strict-transport-security- -xss-(filter|protection)- -frame-deny- -rewrite-rules?- -rule-(type|priority)-
		-(keep|preserve)-source-ip- -websocket-routes- -path-match- -(tls|ssl)-config-
		-(real-ip|trusted-prox[a-z]*|forwarded-(for|headers?)|proxy-protocol)-.*

		-auth-(cache|keepalive|realm|secret-type|always-set-cookie|request-redirect)- -modsecurity-transaction-id-
		-proxy-ssl-verify-depth- -limit-rate- -stream-snippet-
	`)

	// opening marks a switch about the public.
	opening = anyOf(`-public- -external- -expose -internet- anonymous unauthenticated -funnel- -allow-(all|any)-$`)
	// admitting has the words with which such a switch lets the public in.
	admitting = anyOf(`allow access`)
	// waiving marks a switch that turns something off.
	waiving = anyOf(`-insecure- -skip- -disable- -no- -bypass-`)
	// denying marks a list of the clients to reject.
	denying = anyOf(`deny block black`)

	// descriptive marks text for people, in which any word can occur.
	descriptive = anyOf(`-(description|icon|title|owners?|team|contact|docs|tags|group|group-name|category|notes?|checksum|hash)-$`)
	address     = anyOf(`-(ip|vip|address)-(name-|pool-)?$`)
	private     = anyOf(`-(internal|private|intranet|vpn|lan|tailscale|tailnet)-`)

	httpsSwitch = anyOf(`
		(ssl|tls|https)-(temporary-)?redirect redirect-(to-)?(ssl|tls|https) http-to-https force-(ssl|tls|https)
		(ssl|tls|https)-(only|required) require-(ssl|tls|https) frontend-?config -router-tls-$ -redirect-entry-?point-
		-termination-$ (ssl|tls)-passthrough
	`)
	plainSwitch = anyOf(`-(allow|enable)-http-$ -http-(allowed|enabled)-$`)
	// listeners marks a list of the protocols or ports at which clients are accepted.
	listeners  = anyOf(`entry-?points-$ -listen-ports-$ -protocols-$`)
	plainPort  = anyOf(`-(web|http|grpc|ws)-`)
	securePort = anyOf(`-(web-?secure|https|grpcs|wss)-`)

	camelHump   = regexp.MustCompile(`([a-z0-9])([A-Z])`)
	punctuation = regexp.MustCompile(`[^a-z0-9]+`)
)

// words returns text in lower case, with a hyphen before and after each word.
func words(text string) string {
	lower := strings.ToLower(camelHump.ReplaceAllString(text, "$1-$2"))
	return punctuation.ReplaceAllString("-"+lower+"-", "-")
}

// purposeOf judges an annotation by itself.
func purposeOf(key, value string) purpose {
	name := words(key)
	value = strings.TrimSpace(value)
	on, isSwitch := parseBool(value)
	isOff := (isSwitch && !on) || strings.EqualFold(value, "none") || value == "no"

	switch {
	case value == "":
		return tunes
	case plainSwitch.MatchString(name):
		return purposeIf(!on, requiresHTTPS)
	case isSwitch && opening.MatchString(withoutPrefix(key)):
		return purposeIf(on == keepsPublicOut(withoutPrefix(key)), protects)
	case isSwitch && waiving.MatchString(name) && httpsSwitch.MatchString(name):
		return purposeIf(!on, requiresHTTPS)
	case isSwitch && waiving.MatchString(name):
		return purposeIf(!on && protective.MatchString(name), protects)
	case isOff:
		return tunes
	case httpsSwitch.MatchString(name):
		return purposeIf(value != "allow", requiresHTTPS)
	case listeners.MatchString(name):
		return purposeOfListeners(name, words(value))
	}
	return purposeIf(mayProtect(key, value), protects)
}

func withoutPrefix(key string) string { return words(key[strings.Index(key, "/")+1:]) }

// keepsPublicOut reports whether a switch about the public protects when it is on, as "external-auth"
// and "disable-public-access" do. "allow-public" protects when it is off.
func keepsPublicOut(name string) bool {
	rest := admitting.ReplaceAllString(opening.ReplaceAllString(name, "-"), "")
	return waiving.MatchString(rest) || protective.MatchString(rest)
}

func purposeIf(condition bool, p purpose) purpose {
	if condition {
		return p
	}
	return tunes
}

func purposeOfListeners(name, value string) purpose {
	switch {
	case private.MatchString(value):
		return protects
	case securePort.MatchString(value):
		return purposeIf(!plainPort.MatchString(securePort.ReplaceAllString(value, "-")), requiresHTTPS)
	}

	// Whoever defines an entry point of their own decides who can reach it.
	return purposeIf(strings.Contains(name, "entry") && !plainPort.MatchString(value), protects)
}

func mayProtect(key, value string) bool {
	name := words(key)
	meant := harmless.ReplaceAllString(name, "-")
	some, all := clientRanges(value)

	switch {
	case all && !denying.MatchString(name):
		return false
	case protective.MatchString(meant) && !isDescription(name):
		return true
	case meant != name || descriptive.MatchString(name):
		return false // The key explains the value, even a CIDR.
	case address.MatchString(name):
		a, err := netip.ParseAddr(value)
		return (err == nil && a.IsPrivate()) || private.MatchString(words(value))
	case naming.MatchString(withoutPrefix(key)) && !some:
		return false
	}

	isOneWord := !strings.ContainsAny(value, " ./:")
	return some || (isOneWord && private.MatchString(words(value))) || protectiveValue.MatchString(words(value))
}

// isDescription reports whether an annotation is text for people, unlike a "security-group".
func isDescription(name string) bool {
	return descriptive.MatchString(name) && !strings.Contains(name, "-group-")
}

// clientRanges reports whether a value has a CIDR, and whether it is a list of nothing
// but the CIDRs of all addresses.
func clientRanges(value string) (some, all bool) {
	items := strings.FieldsFunc(value, func(r rune) bool { return strings.ContainsRune(", \n[]\"'=", r) })
	isRange := func(item string) bool {
		_, err := netip.ParsePrefix(item)
		return err == nil
	}
	isNarrower := func(item string) bool { return item != "0.0.0.0/0" && item != "::/0" }

	some = slices.ContainsFunc(items, isRange)
	return some, some && !slices.ContainsFunc(items, isNarrower)
}
