// Plays a fleet with franz-go's clients. The class Job in woodpecker/bench/fleet/plan.py has the
// arguments and the commands.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

const stampBytes, textStarts = 16, 4096

var (
	brokers   = flag.String("brokers", "", "")
	ca        = flag.String("ca", "", "")
	login     = flag.String("login", "", "")
	textFile  = flag.String("text", "", "")
	size      = flag.Int("size_bytes", 0, "")
	first     = flag.Int("first", 0, "")
	producers = flag.Int("producers", 0, "")
	rate      = flag.Float64("rate", 0, "")
	life      = flag.Float64("life_s", 0, "")
	oneShot   = flag.Bool("one_shot", false, "")
	buffer    = flag.Int("buffer", 0, "")
	flush     = flag.Float64("flush_s", 0, "")
	groups    = flag.String("groups", "", "")
	members   = flag.Int("members", 0, "")
	idle      = flag.Int("idle", 0, "")
	stride    = flag.Int("stride", 1, "")

	text       []byte
	common     []kgo.Opt
	background = context.Background()
	stopped    atomic.Bool
	traced     atomic.Int32

	// The lock guards everything below it.
	lock     sync.Mutex
	waiting  int
	acked    [][]byte             // by producer and sequence
	unread   = map[[2]int]int64{} // the first such offset, by group and partition
	progress struct {
		Acked     int     `json:"acked"`
		Failed    int     `json:"failed"`
		Read      []int   `json:"read"`
		Latencies []int64 `json:"latencies_ms"`
		Joined    int     `json:"joined"`
		Lost      int     `json:"lost"`
		Error     string  `json:"error"`
	}
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func locked(work func()) {
	lock.Lock()
	defer lock.Unlock()
	work()
}

func seconds(count float64) time.Duration { return time.Duration(count * 1e9) }

func connect(options ...kgo.Opt) *kgo.Client {
	return must(kgo.NewClient(append(options, common...)...))
}

type producer struct {
	*kgo.Client
	index int
	until time.Time
}

func newProducer() *producer {
	options := []kgo.Opt{
		kgo.DefaultProduceTopic("busy"),
		kgo.ProducerLinger(5 * time.Millisecond),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
	}
	if *buffer > 0 {
		options = append(options, kgo.MaxBufferedRecords(*buffer))
	}
	p := &producer{Client: connect(options...), until: time.Now().Add(seconds(*life * (0.9 + 0.2*rand.Float64())))}
	locked(func() { p.index, acked = len(acked), append(acked, nil) })
	return p
}

func (p *producer) send(due time.Time) {
	var sequence int
	locked(func() {
		sequence, acked[p.index] = len(acked[p.index]), append(acked[p.index], '0')
		waiting++
	})
	number := *first + p.index
	value := binary.BigEndian.AppendUint32(make([]byte, 0, *size), uint32(number))
	value = binary.BigEndian.AppendUint32(value, uint32(sequence))
	value = binary.BigEndian.AppendUint64(value, uint64(due.UnixMilli()))
	value = append(value, text[(number+sequence)%textStarts:][:*size-stampBytes]...)
	p.Produce(background, &kgo.Record{Key: value[:8], Value: value}, func(_ *kgo.Record, err error) {
		locked(func() {
			waiting--
			if err == nil {
				progress.Acked++
				acked[p.index][sequence] = '1'
			} else {
				progress.Failed++
				progress.Error = err.Error()
			}
		})
	})
}

func (p *producer) leave() {
	p.Flush(background)
	p.Close()
}

// Runs one producer after another.
func produce() {
	var p *producer
	for due := time.Now(); ; {
		due = due.Add(seconds(rand.ExpFloat64() * float64(*producers) / *rate))
		if early := time.Until(due); early > 0 {
			time.Sleep(max(early, 2*time.Millisecond))
		}
		if stopped.Load() {
			return
		}
		if p == nil {
			p = newProducer()
		}
		p.send(due)
		if *oneShot {
			p.leave()
			p = nil
		} else if *life > 0 && due.After(p.until) {
			go p.leave()
			p = nil
		}
	}
}

// The consumers of the group that FLEET_TRACE names log all that they do, which shows what they wait for.
func loggerOf(group string) kgo.Logger {
	if group != os.Getenv("FLEET_TRACE") {
		return kgo.BasicLogger(os.Stderr, kgo.LogLevelNone, nil)
	}
	name := fmt.Sprintf(" consumer %d ", traced.Add(1))
	return kgo.BasicLogger(os.Stderr, kgo.LogLevelDebug, func() string { return time.Now().Format("15:04:05.000") + name })
}

func consume(group, topic string, index int) {
	isJoined := false
	client := connect(
		kgo.WithLogger(loggerOf(group)),
		kgo.ConsumerGroup(group),
		kgo.ConsumeTopics(topic),
		// Java and librdkafka wait this long for records, and franz-go ten times as long.
		kgo.FetchMaxWait(500*time.Millisecond),
		kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) {
			if !isJoined {
				isJoined = true
				locked(func() { progress.Joined++ })
			}
		}),
		kgo.OnPartitionsLost(func(context.Context, *kgo.Client, map[string][]int32) {
			if isJoined {
				isJoined = false
				locked(func() { progress.Joined--; progress.Lost++ })
			}
		}),
	)
	for {
		fetches := client.PollFetches(background)
		now := time.Now().UnixMilli()
		locked(func() {
			fetches.EachRecord(func(record *kgo.Record) {
				// What a group reads again after a rebalance was not late.
				place := [2]int{index, int(record.Partition)}
				isNew := record.Offset >= unread[place]
				unread[place] = max(unread[place], record.Offset+1)
				if progress.Read[index]++; isNew && progress.Read[index]%*stride == 0 {
					progress.Latencies = append(progress.Latencies, now-int64(binary.BigEndian.Uint64(record.Value[8:])))
				}
			})
		})
	}
}

func startConsumers() {
	names := strings.FieldsFunc(*groups, func(letter rune) bool { return letter == ',' })
	progress.Read, progress.Latencies = make([]int, len(names)), []int64{}
	for index, name := range names {
		for range *members {
			go consume(name, "busy", index)
		}
	}
	go func() {
		for number := range *idle {
			go consume(fmt.Sprintf("idle-%d-%d", *first, number/4), "empty", -1)
			time.Sleep(4 * time.Millisecond)
		}
	}()
}

func stop(out *bufio.Writer) {
	stopped.Store(true)
	until := time.Now().Add(seconds(*flush))
	for lock.Lock(); waiting > 0 && time.Now().Before(until); lock.Lock() {
		lock.Unlock()
		time.Sleep(10 * time.Millisecond)
	}
	// The lock is kept, so that no message is sent that these lines do not have.
	json.NewEncoder(out).Encode(progress)
	for index, digits := range acked {
		fmt.Fprintf(out, "%d %s\n", *first+index, digits)
	}
	out.Flush()
}

func main() {
	flag.Parse()
	// The clients share the machine with the server, so they spend memory to save CPU time.
	debug.SetGCPercent(800)
	debug.SetMemoryLimit(6 << 30)
	text = must(os.ReadFile(*textFile))
	common = []kgo.Opt{kgo.SeedBrokers(strings.Split(*brokers, ",")...)}
	if user, password, ok := strings.Cut(*login, ":"); ok {
		common = append(common, kgo.SASL(plain.Auth{User: user, Pass: password}.AsMechanism()))
	}
	if *ca != "" {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(must(os.ReadFile(*ca)))
		common = append(common, kgo.DialTLSConfig(&tls.Config{RootCAs: roots, CurvePreferences: []tls.CurveID{tls.X25519}}))
	}
	startConsumers()
	out := bufio.NewWriter(os.Stdout)
	for commands := bufio.NewScanner(os.Stdin); commands.Scan(); out.Flush() {
		switch commands.Text() {
		case "start":
			for range *producers {
				go produce()
			}
		case "report":
			locked(func() {
				json.NewEncoder(out).Encode(progress)
				progress.Latencies = progress.Latencies[:0]
			})
		case "stop":
			stop(out)
			return
		}
	}
}
