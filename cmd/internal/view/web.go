package view

import (
	"fmt"
	"io"
	"time"
)

// WebLink is the output of "ui".
type WebLink struct {
	URL     string    `json:"url"` // logs one browser in
	Expires time.Time `json:"expires"`
}

// WriteTable writes only the link.
func (d WebLink) WriteTable(w io.Writer) error {
	_, err := fmt.Fprintln(w, d.URL)
	return err
}
