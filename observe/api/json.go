package api

import (
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"io"
)

// A listing can have tens of megabytes. These functions give the results of encoding/json, but
// without buffering it whole, so the client decodes while the agent still encodes.
var streamed = jsonv2.JoinOptions(json.DefaultOptionsV1(), json.ReportErrorsWithLegacySemantics(false))

func writeJSON(w io.Writer, v any) error {
	return jsonv2.MarshalEncode(jsontext.NewEncoder(w, streamed), v)
}

func readJSON(r io.Reader, v any) error {
	return jsonv2.UnmarshalDecode(jsontext.NewDecoder(r, streamed), v)
}
