package seed

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"maps"
	"mime/multipart"
	"net/textproto"

	"fermata/internal/userdata"
)

// archiveOf returns a flat MIME archive. Each part is in base64, because cloud-init garbles other text beyond ASCII.
func archiveOf(parts []userdata.Part) ([]byte, error) {
	var b bytes.Buffer
	w := multipart.NewWriter(&b)
	fmt.Fprintf(&b, "Content-Type: multipart/mixed; boundary=%q\r\nMIME-Version: 1.0\r\n\r\n", w.Boundary())
	for _, p := range parts {
		header := textproto.MIMEHeader{
			"Content-Type":              {"text/plain; charset=utf-8"}, // cloud-init then goes by the first line
			"Content-Transfer-Encoding": {"base64"},
		}
		maps.Copy(header, p.Header)
		part, err := w.CreatePart(header)
		if err != nil {
			return nil, err
		}
		if _, err := part.Write(base64.StdEncoding.AppendEncode(nil, []byte(p.Body))); err != nil {
			return nil, err
		}
	}
	err := w.Close()
	return b.Bytes(), err
}
