package envoy

import (
	"regexp"
	"slices"
	"strings"

	"causeway/lb/routing"
)

const maxHeaderEdits = 100

// headerEdits reads one level's changes of request and response headers.
func (t *translation) headerEdits(n *node) (filters []routing.Filter) {
	if edit := t.headerEdit(n.get("request_headers_to_add"), n.get("request_headers_to_remove")); edit != nil {
		filters = append(filters, routing.Filter{RequestHeaders: edit})
	}
	if edit := t.headerEdit(n.get("response_headers_to_add"), n.get("response_headers_to_remove")); edit != nil {
		filters = append(filters, routing.Filter{ResponseHeaders: edit})
	}
	return filters
}

func responseEdits(edits []routing.Filter) []routing.Filter {
	return slices.DeleteFunc(slices.Clone(edits), func(f routing.Filter) bool { return f.ResponseHeaders == nil })
}

// headerEdit returns nil if there is nothing to change. Like the proxy, Envoy
// first removes headers, then overwrites them, and then appends.
func (t *translation) headerEdit(add, remove *node) *routing.HeaderEdit {
	var edit routing.HeaderEdit
	for _, n := range remove.list(maxHeaderEdits) {
		if name := n.text(); n.check(t.CheckHeaderEdit(name, "")) {
			edit.Remove = append(edit.Remove, name)
		}
	}
	var dollar *node
	for _, n := range add.list(maxHeaderEdits) {
		action := appendAction(n)
		field := n.need("header")
		h := t.header(field)
		if strings.Contains(h.Value, "$") {
			dollar = field
		}
		var variables bool
		h.Value, variables = expandFormat(field.get("value"), h.Value)
		edit.Variables = edit.Variables || variables
		if keep := n.get("keep_empty_value").flag(false); h.Value == "" && !keep {
			continue
		}
		switch action {
		case "ADD_IF_ABSENT":
			edit.IfAbsent = append(edit.IfAbsent, h)
		case "OVERWRITE_IF_EXISTS":
			edit.IfPresent = append(edit.IfPresent, h)
		case "OVERWRITE_IF_EXISTS_OR_ADD":
			edit.Set = append(edit.Set, h)
		default:
			edit.Add = append(edit.Add, h)
		}
	}
	if edit.Variables && dollar != nil {
		dollar.complain(`a value with "$" cannot be in the same list as a command operator`)
	}
	if edit.Variables && edit.Conditional() {
		add.complain("ADD_IF_ABSENT and OVERWRITE_IF_EXISTS cannot be in the same list as a command operator")
	}
	if len(edit.Remove)+len(edit.Set)+len(edit.Add) == 0 && !edit.Conditional() {
		return nil
	}
	return &edit
}

// appendAction reads that of a config.core.v3.HeaderValueOption.
func appendAction(n *node) string {
	const appends, overwrites = "APPEND_IF_EXISTS_OR_ADD", "OVERWRITE_IF_EXISTS_OR_ADD"
	action := n.get("append_action").enum(appends, "ADD_IF_ABSENT", overwrites, "OVERWRITE_IF_EXISTS")
	switch deprecated := n.get("append"); {
	case deprecated != nil && action != appends:
		deprecated.reject("it cannot be combined with append_action")
	case !deprecated.flag(true):
		return overwrites
	}
	return action
}

// header reads a config.core.v3.HeaderValue.
func (t *translation) header(n *node) routing.Header {
	// HTTP/2 forbids whitespace around a value.
	h := routing.Header{Name: n.need("key").text(), Value: strings.Trim(n.get("value").text(), " \t")}
	if err := t.CheckHeaderEdit(h.Name, h.Value); err != nil && h.Name != "" {
		n.complain("%v", err)
	}
	return h
}

// fixedHeader is header for a value in which command operators are not supported.
func (t *translation) fixedHeader(n *node) routing.Header {
	h := t.header(n)
	var variables bool
	h.Value, variables = expandFormat(n.get("value"), h.Value)
	if variables {
		n.get("value").reject("command operators are not supported here")
	}
	return h
}

var (
	commandOperator = regexp.MustCompile(`%[^%]*%?`)
	requestHeader   = regexp.MustCompile(`^%(?:REQ|REQUEST_HEADER)\(([A-Za-z0-9-]+)\)%$`)
	// operators maps Envoy's command operators to [routing.Variables].
	operators = map[string]string{
		"%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%":        "remote_addr",
		"%DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT%": "remote_addr",
		"%REQ(:AUTHORITY)%":                               "http_host",
		"%REQ(:METHOD)%":                                  "request_method",
		"%REQ(:PATH)%":                                    "request_uri",
		"%REQ(:SCHEME)%":                                  "scheme",
	}
)

// expandFormat converts Envoy's format string, and reports whether the result has
// variables.
func expandFormat(n *node, format string) (value string, variables bool) {
	value = commandOperator.ReplaceAllStringFunc(format, func(operator string) string {
		name := operators[strings.Replace(strings.ToUpper(operator), "%REQUEST_HEADER(", "%REQ(", 1)]
		if header := requestHeader.FindStringSubmatch(operator); header != nil {
			name = "http_" + strings.ReplaceAll(strings.ToLower(header[1]), "-", "_")
		}
		switch {
		case operator == "%%":
			return "%"
		case name == "":
			// The value is not quoted: it may be a token.
			n.reject(`the supported command operators are %%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%% and ` +
				`%%REQ(NAME)%%, where NAME is :AUTHORITY, :METHOD, :PATH, :SCHEME or has only letters, digits ` +
				`and "-"; write a literal "%%" as "%%%%"`)
			return ""
		}
		variables = true
		return "${" + name + "}"
	})
	return value, variables
}
