output "announce_urls" {
  description = "URLs of the nearest healthy region."
  value       = ["udp://${var.domain}:6969/announce", "http://${var.domain}:6969/announce"]
}

output "regions" {
  description = "Host name and fixed addresses of each region."
  value       = { for region in var.regions : region => { host = "${region}.${var.domain}", addresses = local.addresses[region] } }
}

output "secret_arn" {
  description = "The secret from which the nodes derive their keys."
  value       = aws_secretsmanager_secret.this.arn
}

output "user_data" {
  description = "Startup script of each region's instances. It contains no secret."
  value       = local.user_data
}
