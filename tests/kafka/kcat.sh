# What people type with kcat: bash kcat.sh ADDRESS TOPIC
set -eu
kcat=(kcat -q -b "$1")
format=(-Z -f '%o %k=%s %h\n')

for codec in none gzip snappy lz4 zstd; do
    printf 'key:%0200d\ngone:\n' 7 | "${kcat[@]}" -P -t "$2" -K: -Z -z $codec -H codec=$codec -X enable.idempotence=true
done
"${kcat[@]}" -C -t "$2" -e "${format[@]}"
"${kcat[@]}" -C -t "$2" -e -o -3 "${format[@]}"
"${kcat[@]}" -Q -t "$2:0:1"
"${kcat[@]}" -Q -t "$2:0:-1"
"${kcat[@]}" -X auto.offset.reset=earliest -e "${format[@]}" -G "$2" "$2"
"${kcat[@]}" -C -t "$2" -e -o 1000 -X auto.offset.reset=error 2>&1 | grep -o 'Offset out of range'
