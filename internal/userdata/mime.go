package userdata

import (
	"bufio"
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"mime"
	"mime/multipart"
	"mime/quotedprintable"
	"net/textproto"
	"strings"

	"fermata/protocol/text"
)

const (
	// plainText is the media type for which cloud-init goes by the first line.
	plainText = "text/plain"
	// maxDepth bounds archives within archives, each of which is copied.
	maxDepth = 8
)

// message splits a text into a MIME header and a body. The header is nil if the text has none.
func message(whole string) (header textproto.MIMEHeader, body string, err error) {
	if whole = trim(whole); recognised(whole) {
		return nil, "", nil
	}
	if strings.HasPrefix(whole, "From ") { // the envelope line that Python's package email may write
		_, whole, _ = strings.Cut(whole, "\n")
	}
	r := bufio.NewReader(strings.NewReader(whole))
	header, err = textproto.NewReader(r).ReadMIMEHeader()
	switch {
	case header.Get("Content-Type") == "" && header.Get("MIME-Version") == "":
		return nil, "", nil
	case err != nil:
		return nil, "", errors.New("its MIME header needs an empty line behind it")
	}
	rest, err := io.ReadAll(r)
	return header, string(rest), err
}

func (p Part) mediaType() string {
	kind, _, _ := strings.Cut(p.Header.Get("Content-Type"), ";")
	return cmp.Or(strings.ToLower(strings.TrimSpace(kind)), plainText)
}

// partsOf returns the files in a MIME entity, decoded.
func partsOf(header textproto.MIMEHeader, body string, depth int) ([]Part, error) {
	if strings.HasPrefix(Part{Header: header}.mediaType(), "multipart/") {
		parts, err := unpack(header, body, depth)
		if err != nil && depth == 0 {
			err = fmt.Errorf("its MIME archive is damaged: %s", text.Clip(text.Shown(err.Error()), 200))
		}
		return parts, err
	}
	var r io.Reader = strings.NewReader(body)
	encoding := strings.ToLower(header.Get("Content-Transfer-Encoding"))
	switch encoding {
	case "base64":
		r = base64.NewDecoder(base64.StdEncoding, strings.NewReader(strings.Join(strings.Fields(body), "")))
	case "quoted-printable":
		r = quotedprintable.NewReader(r)
	}
	decoded, err := io.ReadAll(r)
	if err != nil {
		return nil, fmt.Errorf("a part is not %s, as its header says", encoding)
	}
	if trim(string(decoded)) == "" {
		return nil, nil
	}
	header.Del("Content-Transfer-Encoding")
	return []Part{newPart(header, string(decoded))}, nil
}

func unpack(header textproto.MIMEHeader, body string, depth int) (parts []Part, err error) {
	_, parameters, _ := mime.ParseMediaType(header.Get("Content-Type")) // after an error, there is no boundary
	delimiter := "--" + parameters["boundary"]
	switch {
	case delimiter == "--":
		return nil, errors.New(`its Content-Type lacks boundary="…"`)
	case depth == maxDepth:
		return nil, fmt.Errorf("it is nested more than %d times", maxDepth)
	}
	// cloud-init does not ask for the closing line. A second one is not read.
	newline := "\n"
	if strings.Contains(body, delimiter+"\r\n") {
		newline = "\r\n"
	}
	r := multipart.NewReader(strings.NewReader(body+newline+delimiter+"--"+newline), parameters["boundary"])
	for {
		raw, err := r.NextRawPart()
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, err
		}
		content, err := io.ReadAll(raw)
		if err != nil {
			return nil, err
		}
		inner, err := partsOf(raw.Header, string(content), depth+1)
		if err != nil {
			return nil, err
		}
		parts = append(parts, inner...)
	}
	if parts == nil {
		return nil, fmt.Errorf("no part follows a line %s", delimiter)
	}
	return parts, nil
}
