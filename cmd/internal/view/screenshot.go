package view

import (
	"fmt"
	"io"

	"fermata/cmd/internal/render"
)

// Screenshot is the output of "cluster screenshot".
type Screenshot struct {
	Cluster string `json:"cluster"`
	Guest   string `json:"guest"`
	File    string `json:"file"`
}

// WriteTable writes one line.
func (s Screenshot) WriteTable(w io.Writer) error {
	_, err := fmt.Fprintln(w, "wrote", render.Clean(s.File))
	return err
}
