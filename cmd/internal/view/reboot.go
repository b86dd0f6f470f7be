package view

import (
	"fmt"
	"io"

	"fermata/cmd/internal/render"
)

// Reboot is the output of "reboot".
type Reboot struct {
	Cluster  string  `json:"cluster"`
	Guest    string  `json:"guest"`
	Forced   bool    `json:"forced"`    // it was reset without a shutdown
	LoggedIn bool    `json:"logged_in"` // it has accepted a login since
	RebootMS float64 `json:"reboot_ms"`
}

// WriteTable writes one sentence.
func (d Reboot) WriteTable(w io.Writer) error {
	did, does := "has shut down", "is booting"
	if d.Forced {
		did = "was reset"
	}
	if d.LoggedIn {
		does = "accepts logins again"
	}
	_, err := fmt.Fprintf(w, "guest %s %s, and %s\n", render.Clean(d.Cluster+"/"+d.Guest), did, does)
	return err
}
