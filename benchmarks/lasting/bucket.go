// A bucket with a cloud's delays. It costs so little CPU time that two cores can measure its client.
// It keeps objects in memory, and in a temporary file once that is full. It checks an upload's
// CRC64NVME as S3 does, but no signatures.
package main

import (
	"encoding/base64"
	"encoding/xml"
	"flag"
	"fmt"
	"html"
	"io"
	"log"
	"math"
	"math/rand"
	"net"
	"net/http"
	"os"
	"sort"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	// The standard library computes this checksum without SIMD, which would take the server's cores.
	"github.com/minio/crc64nvme"
)

const (
	pageSize       = 256 << 10
	checksumHeader = "X-Amz-Checksum-Crc64nvme"
)

// A part of an object. Without data, it is a whole page at this offset of the file.
type page struct {
	data   []byte
	offset int64
}

type object struct {
	pages []page
	size  int64
	etag  string
	made  time.Time
	meta  http.Header
	users int
}

var (
	listen                 = flag.String("listen", "127.0.0.1:9100", "")
	putMs                  = flag.Float64("put-ms", 60, "median of a small write")
	getMs                  = flag.Float64("get-ms", 25, "median of a read or a listing")
	speed                  = flag.Float64("mb-s", 80, "of one request")
	sigma                  = flag.Float64("sigma", 0.35, "spread of the log-normal latencies")
	memoryMB               = flag.Int("memory-mb", 64, "memory for objects")
	cert                   = flag.String("cert", "", "PEM file of a certificate, which turns TLS on")
	certKey                = flag.String("key", "", "PEM file of its key")
	awayAt                 = flag.Float64("away-at", 0, "seconds until an outage")
	awayFor                = flag.Float64("away-for", 0, "seconds that it lasts")
	lock                   sync.Mutex
	objects                = map[string]*object{}
	uploads                = map[string]map[int]*object{}
	requests               = map[string]int{}
	buffers                = sync.Pool{New: func() any { return new([pageSize]byte) }}
	spareMemory, spareFile []page
	file                   *os.File
	fileSize               int64
	serial                 int
	started                time.Time
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func newPage(size int64) page {
	if size < pageSize {
		return page{data: make([]byte, size)}
	}
	lock.Lock()
	defer lock.Unlock()
	for _, spare := range []*[]page{&spareMemory, &spareFile} {
		if last := len(*spare) - 1; last >= 0 {
			p := (*spare)[last]
			*spare = (*spare)[:last]
			return p
		}
	}
	fileSize += pageSize
	return page{offset: fileSize - pageSize}
}

func (p page) size() int64 {
	if p.data == nil {
		return pageSize
	}
	return int64(len(p.data))
}

func (p page) fill(r io.Reader) error {
	if p.data != nil {
		_, err := io.ReadFull(r, p.data)
		return err
	}
	buffer := buffers.Get().(*[pageSize]byte)
	defer buffers.Put(buffer)
	_, err := io.ReadFull(r, buffer[:])
	must(file.WriteAt(buffer[:], p.offset))
	return err
}

func (p page) send(w io.Writer, from, to int64) {
	if p.data != nil {
		w.Write(p.data[from:to])
		return
	}
	buffer := buffers.Get().(*[pageSize]byte)
	defer buffers.Put(buffer)
	must(file.ReadAt(buffer[from:to], p.offset+from))
	w.Write(buffer[from:to])
}

// The callers of release, store and list hold the lock.
func release(o *object) {
	if o.users--; o.users == 0 {
		for _, p := range o.pages {
			if p.data == nil {
				spareFile = append(spareFile, p)
			} else if len(p.data) == pageSize {
				spareMemory = append(spareMemory, p)
			}
		}
	}
}

func store(key string, o *object) {
	if old := objects[key]; old != nil {
		delete(objects, key)
		release(old)
	}
	if o != nil {
		serial++
		o.etag, o.made, objects[key] = fmt.Sprintf(`"%032x"`, serial), time.Now().UTC(), o
	}
}

// Returns the body, or nil if it broke off or does not match the request's checksum.
func receive(w http.ResponseWriter, r *http.Request) *object {
	o := &object{size: r.ContentLength, users: 1, meta: http.Header{}}
	for name, values := range r.Header {
		if strings.HasPrefix(name, "X-Amz-Meta-") {
			o.meta[name] = values
		}
	}
	body, sum, claimed := io.Reader(r.Body), crc64nvme.New(), r.Header.Get(checksumHeader)
	isChecked, isGood := claimed != "" && r.Method == "PUT", true
	if isChecked {
		body = io.TeeReader(body, sum)
	}
	for left := o.size; left > 0 && isGood; left -= pageSize {
		p := newPage(left)
		o.pages = append(o.pages, p)
		isGood = p.fill(body) == nil
	}
	if isGood && isChecked {
		if isGood = claimed == base64.StdEncoding.EncodeToString(sum.Sum(nil)); isGood {
			w.Header().Set(checksumHeader, claimed)
		} else {
			fail(w, 400, "BadDigest")
		}
	}
	if isGood {
		return o
	}
	lock.Lock()
	defer lock.Unlock()
	release(o)
	return nil
}

func fail(w http.ResponseWriter, status int, code string) {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
}

func list(w io.Writer, prefix, after, delimiter string) {
	var keys []string
	seen := map[string]bool{}
	for key := range objects {
		if !strings.HasPrefix(key, prefix) {
			continue
		}
		if at := strings.Index(key[len(prefix):], delimiter); delimiter != "" && at >= 0 {
			key = key[:len(prefix)+at+1]
		}
		if key > after && !seen[key] {
			seen[key], keys = true, append(keys, key)
		}
	}
	sort.Strings(keys)
	fmt.Fprintf(w, "<ListBucketResult><IsTruncated>%t</IsTruncated>", len(keys) > 1000)
	if len(keys) > 1000 {
		keys = keys[:1000]
		fmt.Fprintf(w, "<NextContinuationToken>%s</NextContinuationToken>", html.EscapeString(keys[999]))
	}
	folders := ""
	for _, key := range keys {
		if o := objects[key]; o != nil {
			fmt.Fprintf(w, "<Contents><Key>%s</Key><Size>%d</Size><ETag>%s</ETag><LastModified>%s</LastModified></Contents>",
				html.EscapeString(key), o.size, o.etag, o.made.Format(time.RFC3339Nano))
		} else {
			folders += "<CommonPrefixes><Prefix>" + html.EscapeString(key) + "</Prefix></CommonPrefixes>"
		}
	}
	fmt.Fprint(w, folders, "</ListBucketResult>")
}

func sleep(ms float64) { time.Sleep(time.Duration(ms * float64(time.Millisecond))) }

// Called with the lock, which it gives up while it sends.
func send(w http.ResponseWriter, r *http.Request, o *object) {
	from, to, status := int64(0), o.size, 200
	if first, last, ok := strings.Cut(strings.TrimPrefix(r.Header.Get("Range"), "bytes="), "-"); ok {
		a, _ := strconv.ParseInt(first, 10, 64)
		b, _ := strconv.ParseInt(last, 10, 64)
		if from = a; first == "" {
			from = max(0, o.size-b)
		} else if last != "" {
			to = min(to, b+1)
		}
		if from >= o.size {
			fail(w, 416, "InvalidRange")
			return
		}
		status = 206
		w.Header().Set("Content-Range", fmt.Sprintf("bytes %d-%d/%d", from, to-1, o.size))
	}
	for name, values := range o.meta {
		w.Header()[name] = values
	}
	w.Header().Set("ETag", o.etag)
	w.Header().Set("Last-Modified", o.made.Format(http.TimeFormat))
	w.Header().Set("Content-Length", fmt.Sprint(to-from))
	w.WriteHeader(status)
	if r.Method == "HEAD" {
		return
	}
	o.users++
	lock.Unlock()
	sleep(float64(to-from) / *speed / 1000)
	for _, p := range o.pages {
		size := p.size()
		if from < size && to > 0 {
			p.send(w, max(from, 0), min(to, size))
		}
		from, to = from-size, to-size
	}
	lock.Lock()
	release(o)
}

func serve(w http.ResponseWriter, r *http.Request) {
	_, key, _ := strings.Cut(r.URL.Path[1:], "/")
	query, kind, median := r.URL.Query(), r.Method, *getMs
	var body *object
	var doomed struct{ Object []struct{ Key string } }
	switch away := time.Since(started).Seconds() - *awayAt; {
	case 0 <= away && away < *awayFor:
		fail(w, 503, "ServiceUnavailable")
		return
	case query.Has("list-type"):
		kind = "LIST"
	case query.Has("delete"):
		kind = "DELETE"
		xml.NewDecoder(r.Body).Decode(&doomed)
	case kind == "PUT" || kind == "POST":
		if body, median = receive(w, r), *putMs; body == nil {
			return
		}
	}
	sleep(median*math.Exp(*sigma*rand.NormFloat64()) + float64(max(r.ContentLength, 0)) / *speed / 1000)
	lock.Lock()
	defer lock.Unlock()
	requests[kind]++
	old, id, match, noMatch := objects[key], query.Get("uploadId"), r.Header.Get("If-Match"), r.Header.Get("If-None-Match")
	switch {
	case kind == "LIST":
		list(w, query.Get("prefix"), max(query.Get("start-after"), query.Get("continuation-token")), query.Get("delimiter"))
	case query.Has("delete"):
		fmt.Fprint(w, "<DeleteResult>")
		for _, d := range doomed.Object {
			store(d.Key, nil)
			fmt.Fprintf(w, "<Deleted><Key>%s</Key></Deleted>", html.EscapeString(d.Key))
		}
		fmt.Fprint(w, "</DeleteResult>")
	case query.Has("uploads"):
		serial++
		uploads[fmt.Sprint(serial)] = map[int]*object{}
		fmt.Fprintf(w, "<InitiateMultipartUploadResult><UploadId>%d</UploadId></InitiateMultipartUploadResult>", serial)
	case id != "" && uploads[id] == nil:
		fail(w, 404, "NoSuchUpload")
	case id != "" && kind == "PUT":
		number, _ := strconv.Atoi(query.Get("partNumber"))
		uploads[id][number] = body
		w.Header().Set("ETag", fmt.Sprintf(`"%d"`, number))
	case kind == "DELETE":
		if delete(uploads, id); id == "" {
			store(key, nil)
		}
		w.WriteHeader(204)
	case old == nil && (body == nil || match != ""):
		fail(w, 404, "NoSuchKey")
	case old != nil && (match != "" && match != old.etag || noMatch == "*"):
		if body != nil {
			release(body)
		}
		fail(w, 412, "PreconditionFailed")
	case id != "":
		whole := &object{users: 1}
		for n := 1; n <= len(uploads[id]); n++ {
			whole.pages, whole.size = append(whole.pages, uploads[id][n].pages...), whole.size+uploads[id][n].size
		}
		delete(uploads, id)
		store(key, whole)
		fmt.Fprintf(w, "<CompleteMultipartUploadResult><ETag>%s</ETag></CompleteMultipartUploadResult>", whole.etag)
	case kind == "PUT":
		store(key, body)
		w.Header().Set("ETag", body.etag)
	case noMatch == old.etag:
		w.WriteHeader(304)
	default:
		send(w, r, old)
	}
}

// Prints the number of requests of each kind once the standard input is closed.
func report() {
	io.Copy(io.Discard, os.Stdin)
	lock.Lock()
	defer lock.Unlock()
	fmt.Printf("The bucket got %d writes, %d listings and %d reads. %d MB did not fit into its memory.\n",
		requests["PUT"]+requests["POST"], requests["LIST"], requests["GET"]+requests["HEAD"], fileSize/1e6)
}

func main() {
	flag.Parse()
	file = must(os.CreateTemp("", "bucket"))
	os.Remove(file.Name())
	memory := must(syscall.Mmap(-1, 0, *memoryMB<<20, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE))
	syscall.Madvise(memory, syscall.MADV_HUGEPAGE)
	// The first use of memory is slow in a virtual machine, so it happens before the measurement.
	for at := 0; at < len(memory); at += 4096 {
		memory[at] = 1
	}
	for at := 0; at < len(memory); at += pageSize {
		spareMemory = append(spareMemory, page{data: memory[at : at+pageSize]})
	}
	listener := must(net.Listen("tcp", *listen))
	started = time.Now()
	fmt.Println("ready")
	go report()
	if *cert != "" {
		log.Fatal(http.ServeTLS(listener, http.HandlerFunc(serve), *cert, *certKey))
	}
	log.Fatal(http.Serve(listener, http.HandlerFunc(serve)))
}
