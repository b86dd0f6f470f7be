package seed

import (
	_ "embed"
	"encoding/json"
	"net/netip"
	"net/textproto"

	"fermata/internal/userdata"
)

// handler runs inside cloud-init. It fits config to the image and to the operator's user data, which may come from a
// template or a URL, and removes the keys of earlier clusters. config alone still lets the cluster's key into a new
// image whose cloud-init cannot run it.
//
//go:embed handler.py
var handler string

// settings are what handler needs to know of config. They hold no secret.
type settings struct {
	Keys     []string     `json:"keys"`  // see authorized
	Users    []any        `json:"users"` // as in config
	HostKey  string       `json:"host_key"`
	Gateways []netip.Addr `json:"gateways"`
}

// handlerParts returns handler, and the part that it handles.
func handlerParts(s settings) ([]userdata.Part, error) {
	body, err := json.Marshal(s)
	return []userdata.Part{
		{Body: handler}, {Header: textproto.MIMEHeader{"Content-Type": {"text/x-fermata"}}, Body: string(body)},
	}, err
}
