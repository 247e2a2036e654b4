"""What a connection remembers between its Fetch requests, and how it paces them."""
