package upgrade

import (
	"bytes"
	"encoding/json"
)

// RouteSessions converts the sessionPersistence of an HTTPRoute or GRPCRoute, or of a list
// of them, from the form of Gateway API 1.6 to that of 1.7. Besides stored routes, files
// and the CRDs of 1.6 have the older form. The previous release also reads the result.
func RouteSessions(data []byte) []byte {
	if !bytes.Contains(data, []byte(`"sessionPersistence"`)) || !json.Valid(data) {
		return data
	}

	var document map[string]any
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	if decoder.Decode(&document) != nil {
		return data // The owner's decoder reports it.
	}
	routes, isList := document["items"].([]any)
	if !isList {
		routes = []any{document}
	}

	changed := false
	for _, route := range routes {
		rules, _ := fieldOf(fieldOf(route, "spec"), "rules").([]any)
		for _, rule := range rules {
			session, _ := fieldOf(rule, "sessionPersistence").(map[string]any)
			if convertSession(session) {
				changed = true
			}
		}
	}
	if !changed {
		return data
	}
	return encode(document)
}

// fieldOf returns nil unless value is an object with that field.
func fieldOf(value any, name string) any {
	object, _ := value.(map[string]any)
	return object[name]
}

// convertSession leaves a mix of both forms alone, so that no field replaces another.
func convertSession(session map[string]any) (changed bool) {
	name, hasName := session["sessionName"]
	config, hasConfig := session["cookieConfig"]
	cookie, isObject := config.(map[string]any)
	switch {
	case !hasName && !hasConfig, session["cookie"] != nil, session["header"] != nil:
		return false
	case config != nil && !isObject:
		return false
	}

	delete(session, "sessionName")
	delete(session, "cookieConfig")
	switch {
	case name == nil:
	case session["type"] == "Header":
		session["header"] = map[string]any{"name": name}
	case cookie == nil:
		cookie = map[string]any{"name": name}
	default:
		cookie["name"] = name
	}
	if cookie != nil {
		session["cookie"] = cookie
	}
	return true
}
