package main

import (
	"fmt"
	"net/http"

	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
)

func printJWT(w http.ResponseWriter, r *http.Request) {
	token, err := workloadapi.FetchJWTSVID(r.Context(), jwtsvid.Params{Audience: r.FormValue("audience")})
	if err != nil {
		fmt.Fprint(w, err)
		return
	}
	fmt.Fprint(w, token.Marshal())
}

func validateJWT(w http.ResponseWriter, r *http.Request) {
	token, err := workloadapi.ValidateJWTSVID(r.Context(), r.FormValue("token"), r.FormValue("audience"))
	if err != nil {
		fmt.Fprint(w, err)
		return
	}
	fmt.Fprint(w, token.ID)
}
