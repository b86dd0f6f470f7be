package source

import (
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"net/http"
	"net/url"
	"os"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"

	"fermata/protocol/fault"
)

// download is the content of a blob: first what is kept of it, and then the rest from the registry, in as many requests
// as it takes. It ends with io.EOF only if the whole has the right digest.
type download struct {
	repository
	of  v1.Descriptor
	sum hash.Hash
	at  int64

	file   *os.File      // where it is kept, or nil
	stream io.ReadCloser // from at; nil between two
	isKept bool          // stream reads file
}

func (r repository) download(of v1.Descriptor) (io.ReadCloser, error) {
	sum, err := v1.Hasher(of.Digest.Algorithm)
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "")
	}
	d := &download{repository: r, of: of, sum: sum}
	if d.file, d.isKept = r.kept.open(of.Digest.Hex); d.isKept {
		d.stream = io.NopCloser(d.file)
	}
	return d, nil
}

func (d *download) isWhole() bool { return hex.EncodeToString(d.sum.Sum(nil)) == d.of.Digest.Hex }

// isOver does not rely on the size alone, because some tools write wrong ones into manifests.
func (d *download) isOver() bool {
	return d.stream == nil && (d.isWhole() || d.of.Size > 0 && d.at >= d.of.Size)
}

// Read implements io.Reader.
func (d *download) Read(p []byte) (n int, err error) {
	for n == 0 && err == nil && len(p) > 0 {
		switch {
		case d.isOver():
			return 0, d.end()
		case d.isKept:
			n = d.readKept(p)
		default: // each call is patient anew, so a download goes on as long as it gets anywhere
			err = d.ask(d.ctx, func(s *session) (err error) {
				n, err = d.receive(s, p)
				return err
			})
		}
	}
	return n, err
}

func (d *download) end() error {
	if !d.isWhole() {
		d.kept.remove(d.of.Digest.Hex)
		return fault.New(fault.Corrupt, "its part %s is damaged", d.of.Digest)
	}
	d.kept.unproven = ""
	return io.EOF
}

// next reads from the stream, and drops it after any error.
func (d *download) next(p []byte) (int, error) {
	n, err := d.stream.Read(p)
	d.sum.Write(p[:n])
	if d.at += int64(n); err != nil {
		_ = d.stream.Close() // only read
		d.stream, d.isKept = nil, false
	}
	return n, err
}

// readKept ignores errors, because the registry has the rest.
func (d *download) readKept(p []byte) int {
	n, _ := d.next(p)
	if n > 0 {
		d.kept.unproven = d.of.Digest.Hex
	}
	return n
}

// receive returns an error only if it has got nothing.
func (d *download) receive(s *session, p []byte) (n int, err error) {
	if d.stream == nil {
		if d.stream, err = d.request(s, d.at); err != nil {
			return 0, err
		}
	}
	n, err = d.next(p)
	switch {
	case n > 0:
		d.keep(p[:n])
	case errors.Is(err, io.EOF) && !d.isOver(): // an answer without a length cannot tell its end from a break
		return 0, broken{io.ErrUnexpectedEOF}
	case !d.isOver():
		return 0, err
	}
	return n, nil
}

// keep stores the bytes that have just arrived. The image needs the room more than they do.
func (d *download) keep(p []byte) {
	if d.file == nil || d.at > d.of.Size {
		return
	}
	if _, err := d.file.WriteAt(p, d.at-int64(len(p))); err != nil {
		_ = d.file.Close() // it has failed already
		if d.file = nil; fault.ClassOf(err) == fault.NoSpace {
			d.kept.giveUp()
		}
	}
}

// request asks for the blob from an offset, and returns it from d.at. Not each server or proxy knows ranges.
func (d *download) request(s *session, from int64) (io.ReadCloser, error) {
	r := d.name
	address := url.URL{
		Scheme: r.Scheme(), Host: r.RegistryStr(), Path: "/v2/" + r.RepositoryStr() + "/blobs/" + d.of.Digest.String(),
	}
	request, err := http.NewRequestWithContext(d.ctx, http.MethodGet, address.String(), nil)
	if err != nil {
		return nil, err
	}
	if from > 0 {
		request.Header.Set("Range", fmt.Sprintf("bytes=%d-", from))
	}
	answer, err := s.blobs.Do(request)
	if failed, is := errors.AsType[*url.Error](err); is { // after a redirect, its address may hold a signature
		return nil, fmt.Errorf("GET %s: %w", &address, failed.Err)
	} else if err != nil {
		return nil, err
	}
	first, usable := startOf(answer, from)
	if !usable && from > 0 {
		_ = answer.Body.Close() // only read
		return d.request(s, 0)
	}
	if err = transport.CheckError(answer, http.StatusOK, http.StatusPartialContent); err == nil && !usable {
		err = errors.New("the registry sends only a part of what it was asked for")
	}
	if err == nil {
		if _, err = io.CopyN(io.Discard, answer.Body, d.at-first); errors.Is(err, io.EOF) {
			err = broken{io.ErrUnexpectedEOF}
		}
	}
	if err != nil {
		return nil, errors.Join(err, answer.Body.Close())
	}
	return answer.Body, nil
}

// startOf returns the offset at which an answer begins. It is not usable if that is too late, or if it refuses a range.
func startOf(answer *http.Response, asked int64) (first int64, usable bool) {
	switch answer.StatusCode {
	case http.StatusPartialContent:
		_, err := fmt.Sscanf(answer.Header.Get("Content-Range"), "bytes %d-", &first)
		return first, err == nil && 0 <= first && first <= asked
	case http.StatusRequestedRangeNotSatisfiable, http.StatusBadRequest, http.StatusNotImplemented:
		return 0, false
	}
	return 0, true
}

// Close implements io.Closer. It returns no error, because the next reader verifies the kept file.
func (d *download) Close() error {
	if d.stream != nil {
		_ = d.stream.Close()
	}
	if d.file != nil {
		_ = d.file.Close()
	}
	return nil
}
