package routing

// MatchType is how a value is compared.
type MatchType string

// Match types. Regular expressions are RE2.
const (
	Exact MatchType = "exact"
	// Prefix compares whole path elements.
	Prefix MatchType = "prefix"
	// Regex must match the whole value.
	Regex MatchType = "regex"
	// RegexPrefix must match the start of the path, ignoring case, as in
	// ingress-nginx.
	RegexPrefix MatchType = "regexPrefix"
	// StringPrefix compares bytes, so "/cart" also matches "/carts", as in Envoy.
	StringPrefix MatchType = "stringPrefix"
)

// Match selects the requests that meet all of its conditions.
type Match struct {
	// Path is empty for any path.
	Path     string    `json:"path,omitempty"`
	PathType MatchType `json:"pathType,omitempty"`
	// GRPC takes the place of Path in a GRPCRoute.
	GRPC    *GRPCMatch   `json:"grpc,omitempty"`
	Method  string       `json:"method,omitempty"`
	Headers []FieldMatch `json:"headers,omitempty"` // names in lower case
	Query   []FieldMatch `json:"query,omitempty"`
}

// GRPCMatch selects a service and method. An empty one matches any.
type GRPCMatch struct {
	Service string `json:"service,omitempty"`
	Method  string `json:"method,omitempty"`
	Regex   bool   `json:"regex,omitempty"`
}

// FieldMatch compares a header or query parameter. A header may also be ":method",
// ":authority" or ":path", which includes the query.
type FieldMatch struct {
	Name  string `json:"name"`
	Value string `json:"value"`
	Regex bool   `json:"regex,omitempty"`
	// Absent selects requests without the field, whatever Value is.
	Absent bool `json:"absent,omitempty"`
	// Invert selects requests that have the field with another value.
	Invert bool `json:"invert,omitempty"`
}
