"""What commands share: settings, input, output and errors."""
