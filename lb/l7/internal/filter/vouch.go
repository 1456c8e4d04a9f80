package filter

import (
	"strings"

	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
)

// vouch edits request headers that the backend will trust. Whichever it sets or
// removes, the client cannot supply in another spelling or in a trailer.
func (r *request) vouch(edits ...exchange.Edit) {
	if r.plan.Screen == nil && len(edits) > 0 {
		r.plan.Screen = onlyEdited{}
	}

	// An edit of X-User also removes X_User, but not the other way around.
	for _, e := range edits {
		if e.Op != exchange.Add && !routing.PlainName(e.Name) {
			if plain := plainSpelling(e.Name); !isReservedHeader(plain) {
				r.removeHeader(plain)
			}
		}
	}

	for _, e := range edits {
		if !isReservedHeader(e.Name) {
			r.plan.Request = append(r.plan.Request, e)
		}
	}
}

// onlyEdited is a screen for clients in the mesh. It withholds nothing by itself,
// but with any screen, edits extend to other spellings and to trailers.
type onlyEdited struct{}

func (onlyEdited) Withholds(string) bool { return false }

// plainSpelling replaces the punctuation of a name in lower case with hyphens.
func plainSpelling(name string) string {
	return strings.Map(func(c rune) rune {
		if ('a' <= c && c <= 'z') || ('0' <= c && c <= '9') {
			return c
		}
		return '-'
	}, name)
}

// setOrRemove returns an edit that sets a header, or removes it if value is empty.
func setOrRemove(name, value string) exchange.Edit {
	if value == "" {
		return exchange.Edit{Op: exchange.Remove, Name: name}
	}
	return exchange.Edit{Op: exchange.Set, Name: name, Value: value}
}

// credential returns a header as the backend would get it or, if a filter has
// removed it, as the client has sent it. So the backend never gets one that was
// not checked, and a Service can check one that a Gateway has consumed.
func (r *request) credential(name string) string {
	if value := r.Headers.Field(name); value != nil {
		return string(value)
	}
	return string(r.message.Field(name))
}

// quoted returns text as a quoted string of a challenge (RFC 9110, 5.6.4).
func quoted(text string) string {
	out := []byte{'"'}
	for _, c := range []byte(text) {
		if c == '"' || c == '\\' {
			out = append(out, '\\')
		}
		if c >= ' ' && c != 0x7f {
			out = append(out, c)
		}
	}
	return string(append(out, '"'))
}
